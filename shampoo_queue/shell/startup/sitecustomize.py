"""Make a check's Python import the lane's checkout instead of any other working tree of the same repository.

Python runs this file when it starts, because the worker puts its folder on `PYTHONPATH`. That Python is the user's, so
the file needs only the standard library of version 3.8. The worker imports it too, for `WorkingTrees`.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence
from contextlib import suppress
from importlib import import_module
from importlib.machinery import ModuleSpec
from importlib.util import spec_from_file_location
from types import ModuleType

FOLDER = os.path.dirname(os.path.realpath(__file__))
CHECKOUT_VARIABLE = "SHAMPOO_LANE_WORKTREE"
# The paths that hold Python itself and installed packages, which may be inside a working tree.
STANDARD_LIBRARY = os.path.dirname(os.path.realpath(os.__file__))
PACKAGE_FOLDERS = frozenset({"site-packages", "dist-packages"})
# Git ignores these folders of a working tree, but they hold copies of its code.
BUILD_FOLDERS = frozenset({"build", "dist", "target"})
# How much of a `.git/config` is read. Git writes a clone's origin near the top.
CONFIG_START_BYTES = 65_536

# Shell scripts, which get a working tree as $1 and the checkout as $2. A check that runs Python from a Git hook has the
# variables that the first line removes, and one that runs it from a test may have no PATH.
PREAMBLE = """
unset GIT_WORK_TREE GIT_COMMON_DIR GIT_INDEX_FILE GIT_OBJECT_DIRECTORY
PATH=$PATH:/usr/local/bin:/usr/bin
inside() { cd "$1" && shift && git --git-dir=.git -c core.fsmonitor=false "$@"; } 2> /dev/null
"""
LIST_SHARED_TIPS = """
inside "$1" rev-list --no-walk --ignore-missing HEAD --branches --remotes |
inside "$2" rev-list --no-walk --ignore-missing --stdin
"""
LIST_IGNORED = 'inside "$1" ls-files -z --others --ignored --exclude-standard --directory'


class WorkingTrees:
    """Finds the working trees that have the same repository as a checkout, such as the user's own."""

    def __init__(self, checkout: str) -> None:
        self._checkout = os.path.realpath(checkout)
        self._tree_by_folder: dict[str, str | None] = {}
        self._ignored_by_tree: dict[str, tuple[str, ...]] = {}

    def redirect(self, path: str) -> str | None:
        """If the path is the project's code in another working tree, return its place in the checkout.

        That place may not exist. Installed packages are not the project's code, and neither is anything else that Git
        ignores and the checkout lacks, except build output.
        """
        path = os.path.realpath(path)
        is_exempt = any(_is_inside(path, folder) for folder in (self._checkout, STANDARD_LIBRARY, FOLDER))
        if is_exempt or PACKAGE_FOLDERS.intersection(path.split("/")):
            return None
        tree = self.find(path if os.path.isdir(path) else os.path.dirname(path))
        if tree is None:
            return None
        name = os.path.relpath(path, tree)
        place = os.path.normpath(os.path.join(self._checkout, name))
        return place if os.path.exists(place) or not self._is_dependency(tree, name) else None

    def find(self, folder: str) -> str | None:
        """Return the top of the repository's working tree that contains a folder. The path must have no links."""
        if folder not in self._tree_by_folder:
            parent = os.path.dirname(folder)
            if os.path.exists(os.path.join(folder, ".git")) and self._has_same_repository(folder):
                self._tree_by_folder[folder] = folder
            else:
                self._tree_by_folder[folder] = self.find(parent) if parent != folder else None
        return self._tree_by_folder[folder]

    def _has_same_repository(self, tree: str) -> bool:
        """Return whether the checkout has the tip of one of the tree's branches. That holds whatever their URLs are."""
        return not self._is_made_from_checkout(tree) and bool(_run(LIST_SHARED_TIPS, tree, self._checkout))

    def _is_made_from_checkout(self, tree: str) -> bool:
        """Return whether the tree is a worktree or clone of the checkout, which a check makes for its own purposes."""
        link = os.path.join(tree, ".git")
        try:
            with open(link if os.path.isfile(link) else os.path.join(link, "config"), "rb") as file:
                text = file.read(CONFIG_START_BYTES)
        except OSError:
            return False
        return any(os.fsencode(self._checkout + end) in text for end in "/\n")

    def _is_dependency(self, tree: str, name: str) -> bool:
        if tree not in self._ignored_by_tree:
            paths = [path.rstrip("/") for path in _run(LIST_IGNORED, tree).split("\0") if path]
            kept = [path for path in paths if os.path.basename(path) not in BUILD_FOLDERS]
            self._ignored_by_tree[tree] = tuple(path + "/" for path in kept)
        return f"{name}/".startswith(self._ignored_by_tree[tree])


class Redirector:
    """Python's two import hooks: one for the folders that it searches, and one for the modules that it finds."""

    def __init__(self, trees: WorkingTrees) -> None:
        self._trees = trees

    def open_folder(self, folder: str) -> object:
        """Search the checkout instead of a folder on the import path, so that a task's new modules are found."""
        place = self._trees.redirect(folder)
        if place is not None and os.path.isdir(place):
            for hook in sys.path_hooks:
                with suppress(ImportError):
                    return hook(place)
        raise ImportError  # tells Python to ask the next hook

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        """Redirect a module that Python finds through a symbolic link, or through an editable install's finder."""
        later = sys.meta_path[sys.meta_path.index(self) + 1 :]
        specs = (finder.find_spec(name, path, target) for finder in later if hasattr(finder, "find_spec"))
        spec = next(filter(None, specs), None)
        if spec is None or not (spec.has_location and spec.origin):
            return spec
        place = self._trees.redirect(spec.origin)
        if place is None:
            return spec
        # The task may have turned a module into a package, or the reverse.
        stem = os.path.dirname(place) if os.path.basename(place) == "__init__.py" else os.path.splitext(place)[0]
        for file in (f"{stem}/__init__.py", place, f"{stem}.py"):
            if os.path.isfile(file):
                return spec_from_file_location(name, file)
        raise ModuleNotFoundError(f"No module named {name!r} in the checkout, which lacks {place}", name=name)


def _is_inside(path: str, folder: str) -> bool:
    return f"{path}/".startswith(f"{folder}/")


def _run(script: str, *arguments: str) -> str:
    """Return a script's output. `subprocess` would not do, because this runs while Python imports any module."""
    reader, writer = os.pipe()
    with open(reader, "rb") as output:
        with open(writer, "wb"):
            command = ["sh", "-c", PREAMBLE + script, "sh", *arguments]
            process = os.posix_spawn("/bin/sh", command, os.environ, file_actions=[(os.POSIX_SPAWN_DUP2, writer, 1)])
        text = os.fsdecode(output.read())
    with suppress(ChildProcessError):  # the program ignores SIGCHLD
        os.waitpid(process, 0)
    return text


def _start() -> None:
    """Install the hooks, and then run the `sitecustomize` module that this one has hidden."""
    sys.path[:] = [folder for folder in sys.path if os.path.realpath(folder) != FOLDER]
    if CHECKOUT_VARIABLE in os.environ:
        redirector = Redirector(WorkingTrees(os.environ[CHECKOUT_VARIABLE]))
        sys.meta_path.insert(0, redirector)
        sys.path_hooks.insert(0, redirector.open_folder)  # type: ignore[arg-type]
        sys.path_importer_cache.clear()
    # If there is no other module, Python ignores the error, as it does when it looks for one itself.
    del sys.modules[__name__]
    import_module(__name__)


if __name__ == "sitecustomize":
    _start()
