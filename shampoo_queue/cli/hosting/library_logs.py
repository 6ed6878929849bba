"""Keep the INFO and DEBUG messages of libraries out of a worker's log. Many log URLs, with the tokens in them."""

import logging
import sysconfig
from collections.abc import Sequence
from functools import cache, lru_cache
from importlib.metadata import packages_distributions
from pathlib import Path

_SITE_FOLDERS = ("site-packages", "dist-packages")
_OUR_PACKAGE = "shampoo_queue"


class LibraryFilter(logging.Filter):
    """Drops a library's record below WARNING if it was logged only because we lowered the root logger's level.

    A library is the standard library, or an installed package that does not belong to the application.

    Args:
        own_modules: Modules of the application. Every package that was installed with one of them belongs to it.
        root_level: The level that we gave the root logger.
    """

    def __init__(self, own_modules: Sequence[str], root_level: int) -> None:
        super().__init__()
        self._own_packages = frozenset(name.partition(".")[0] for name in own_modules) - {"", _OUR_PACKAGE}
        self._root_level = root_level

    def filter(self, record: logging.LogRecord) -> bool:
        if record.levelno >= logging.WARNING or logging.root.level != self._root_level:
            return True
        return not _is_library(record.pathname, self._own_packages) or _has_own_level(record.name)


def _has_own_level(name: str) -> bool:
    """Return whether someone has set the level of a logger, or of one of its parents other than the root."""
    logger = logging.getLogger(name)
    while logger.parent and not logger.level:
        logger = logger.parent
    return logger is not logging.root


@lru_cache(maxsize=1024)
def _is_library(filename: str, own_packages: frozenset[str]) -> bool:
    path = Path(filename)
    site = next((folder for folder in path.parents if folder.name in _SITE_FOLDERS), None)
    if site is None:
        return path.is_relative_to(sysconfig.get_path("stdlib"))
    package = path.relative_to(site).parts[0].removesuffix(".py")
    if package in (*own_packages, _OUR_PACKAGE):
        return False
    # Reading the distributions is slow, and happens inside a job, so do it only for an installed application.
    installed = [name for name in own_packages if (site / name).exists() or (site / f"{name}.py").exists()]
    return not (installed and _find_distributions(package) & _find_distributions(*installed))


def _find_distributions(*packages: str) -> set[str]:
    return {name for package in packages for name in _read_distributions().get(package, ())}


_read_distributions = cache(packages_distributions)
