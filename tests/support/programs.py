"""External programs that the integration and slow tests need.

``python -m tests.support.programs [all]`` lists the missing ones and exits with status 1 if there are any.
"""

import shutil
import sys

# Program name to the Debian package that provides it.
INTEGRATION = {
    "redis-server": "redis-server",
    "redis-cli": "redis-tools",
    "git": "git",
    "openssl": "openssl",
    "chromium": "chromium",
    "nginx": "nginx-light",
    "npm": "npm",
    "promtool": "prometheus",
    "pg_config": "postgresql",
    "pgbouncer": "pgbouncer",
    "python3.11": "python3.11",  # as the older Python of a user's project
    "mariadbd": "mariadb-server-core",
    "bash": "bash",
    "jq": "jq",
    "dash": "dash",
    "busybox": "busybox",
    "setsid": "util-linux",
    "timeout": "coreutils",
}
ALL = INTEGRATION | {
    "prometheus": "prometheus",
    "kubectl": "kubernetes-client",
    "systemd-analyze": "systemd",
    "strace": "strace",
    "faketime": "faketime",
    "valgrind": "valgrind",
    "git-lfs": "git-lfs",
    "ssh-keygen": "openssh-client",
    "micromamba": "micromamba",  # for an old bash. Debian 12 has no such package
}
PARTITIONS = {
    "redis-server": "redis-server",
    "redis-cli": "redis-tools",
    "ip": "iproute2",
    "nft": "nftables",
    "mount": "mount",
    "nsenter": "util-linux",
    "unshare": "util-linux",
}


def require(program: str) -> str:
    """Return the path of a program. Raises `FileNotFoundError`, naming the package to install."""
    package = (ALL | PARTITIONS)[program]
    path = shutil.which(program)
    if path is None:
        raise FileNotFoundError(f"{program} is not on PATH (Debian: apt-get install {package})")
    return path


def exit_if_missing(needed: dict[str, str]) -> None:
    """Exit with a list of everything that is missing, before any test has run."""
    missing = {program: package for program, package in needed.items() if not shutil.which(program)}
    if missing:
        sys.exit(
            f"These tests need programs that are not on PATH: {', '.join(missing)}\n"
            f"On Debian: apt-get install {' '.join(sorted(set(missing.values())))}\n"
            "`make test` needs none of them."
        )


if __name__ == "__main__":
    exit_if_missing(ALL if sys.argv[1:] == ["all"] else INTEGRATION)
