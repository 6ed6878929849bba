"""The process's limit on open files."""

import resource


def share_of_open_files(wanted: int, divisor: int) -> int:
    """Return ``wanted``, or the process's limit on open files divided by ``divisor`` if that is less."""
    limit, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    if limit == resource.RLIM_INFINITY:
        return wanted
    return min(wanted, limit // divisor)
