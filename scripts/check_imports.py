"""Reject strings that name our modules, because the import contracts cannot see an import by such a string.

The lazy tables of an `__init__.py` and of the CLI may name the modules of their own package. Exits with status 1 if
there is any other.
"""

import ast
import re
import sys
from collections.abc import Iterator
from pathlib import Path

PACKAGE = Path(__file__).parents[1] / "shampoo_queue"

# The strings that name a module without importing it, by file.
EXEMPT = {
    "transactions/django_databases.py": "shampoo_queue.django",  # looked up in `INSTALLED_APPS`
    "django/management/commands/shampoo_work.py": "shampoo_queue.django.entry",  # an argument of `shampoo work`
}
LOGGERS = {"getLogger", "SafeLogger"}
IMPORTERS = {"__import__", "import_and_freeze", "import_module", "import_string", "resolve_name"}
_OUR_MODULE = re.compile(r"shampoo_queue(?:\.(?:\w|\{\})+)+(?::[\w.{}]+)?")


def _read_string(node: ast.AST, module: str, package: str) -> str:
    """Return the text of a string expression, with ``{}`` for each part that is unknown."""
    match node:
        case ast.Constant(value=str(text)):
            return text
        case ast.Name(id="__name__"):
            return module
        case ast.Name(id="__package__"):
            return package
        case ast.FormattedValue(value=value):
            return _read_string(value, module, package)
        case ast.JoinedStr(values=parts):
            return "".join(_read_string(part, module, package) for part in parts)
        case ast.BinOp(op=ast.Add(), left=left, right=right):
            return _read_string(left, module, package) + _read_string(right, module, package)
    return "{}"


def _name_function(call: ast.Call) -> str:
    return ast.unparse(call.func).rpartition(".")[2]


def _list_names(node: ast.AST, module: str, package: str) -> Iterator[tuple[int, str]]:
    """Yield the line and the text of each string that names a module of ours."""
    if isinstance(node, ast.Call):
        if _name_function(node) in LOGGERS:
            return
        if _name_function(node) in IMPORTERS and node.args:
            name = _read_string(node.args[0], module, package)
            if name == PACKAGE.name or name.startswith("."):
                yield node.lineno, name
    if isinstance(node, ast.Constant | ast.JoinedStr | ast.BinOp):
        name = _read_string(node, module, package)
        if _OUR_MODULE.fullmatch(name):
            yield node.lineno, name
            return
    for child in ast.iter_child_nodes(node):
        yield from _list_names(child, module, package)


def check_file(name: str, source: str) -> Iterator[str]:
    """Yield a message for each string that is not allowed. ``name`` is the file's path in the package."""
    *folders, stem = name.removesuffix(".py").split("/")
    package = ".".join([PACKAGE.name, *folders])
    module = package if stem == "__init__" else f"{package}.{stem}"
    lazy_packages = [package] if stem == "__init__" else []
    if folders[:1] == ["cli"]:
        lazy_packages.append(f"{PACKAGE.name}.cli")
    for line, text in _list_names(ast.parse(source), module, package):
        if text != EXEMPT.get(name) and not any(f"{text}.".startswith(f"{each}.") for each in lazy_packages):
            yield f"{name}:{line} names {text} in a string: use an import statement, inside a function if it must wait"


def find_problems(folder: Path) -> list[str]:
    """Return the messages for all the files of a package."""
    sources = {path.relative_to(folder).as_posix(): path.read_text() for path in sorted(folder.rglob("*.py"))}
    return [problem for name, source in sources.items() for problem in check_file(name, source)]


if __name__ == "__main__":
    sys.exit("\n".join(find_problems(PACKAGE)) or None)
