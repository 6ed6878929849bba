"""Make a check import its checkout's code, and notice if it has not.

After `pip install -e .`, for example, `import shop` finds the user's own working tree. `pytest` would then pass
whatever an agent has done. `startup/sitecustomize.py` redirects such imports.

A command that replaces `PYTHONPATH` loses that file. So the check also gets a bytecode cache of its own, which shows
afterwards what its Python has imported.
"""

import os
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path

from shampoo_queue.contract.errors import ConfigurationError
from shampoo_queue.shell.startup.sitecustomize import FOLDER, WorkingTrees

# The import paths of other languages. Python's is redirected when it is used.
PATH_VARIABLES = ("NODE_PATH", "RUBYLIB", "PERL5LIB", "CLASSPATH")


@contextmanager
def from_checkout(checkout: Path, environment: Mapping[str, str]) -> Iterator[dict[str, str]]:
    """Yield the environment for a check.

    Raises:
        ConfigurationError: The block has ended, and the check has imported another working tree's code anyway.
    """
    trees = WorkingTrees(str(checkout))
    cache = checkout.with_suffix(".pycache")
    redirected = dict(environment)
    for name in environment.keys() & PATH_VARIABLES:
        entries = environment[name].split(os.pathsep)
        redirected[name] = os.pathsep.join((os.path.isabs(each) and trees.redirect(each)) or each for each in entries)
    redirected["PYTHONPATH"] = os.pathsep.join(filter(None, [FOLDER, environment.get("PYTHONPATH")]))
    redirected["PYTHONPYCACHEPREFIX"] = str(cache)
    redirected.pop("PYTHONDONTWRITEBYTECODE", None)
    _sweep(cache, checkout, trees)
    yield redirected
    strays = _sweep(cache, checkout, trees)
    if strays:
        raise ConfigurationError(
            f"the check imported {min(strays)} instead of the checkout's copy, so it does not count. Remove that "
            'working tree from its command, and extend PYTHONPATH instead of replacing it: PYTHONPATH="$PYTHONPATH:lib"'
        )


def _sweep(cache: Path, checkout: Path, trees: WorkingTrees) -> list[str]:
    """Return the source files of other working trees that have bytecode in the cache.

    Only the bytecode of dependencies is kept, so that the next check need not compile them again.
    """
    strays = []
    for folder, _, names in os.walk(cache, topdown=False):
        for name in names:
            # The cache mirrors the file system: `/a/b.py` has the bytecode `CACHE/a/b.cpython-311.pyc`.
            source = Path(folder.removeprefix(str(cache)), name.partition(".")[0] + ".py")
            if os.path.exists(source) and not source.is_relative_to(checkout):
                if not trees.redirect(str(source)):
                    continue
                strays.append(str(source))
            Path(folder, name).unlink(missing_ok=True)
        with suppress(OSError):  # it is not empty
            os.rmdir(folder)
    return strays
