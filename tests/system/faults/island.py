"""A network of its own on this machine, which can be cut off from the rest and joined again: packets just vanish."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path
from typing import Self

import pytest

from tests.project.deploy.programs import program

_SILENCE = """
table inet cut {
  chain in { type filter hook input priority 0; policy drop; iif lo accept; }
  chain out { type filter hook output priority 0; policy drop; oif lo accept; }
}
"""


class Island:
    """A network namespace. A server inside listens at `inside`, one that it can reach at `outside`.

    Whoever is to speak with a server inside while it is cut off does so through a unix socket. The namespace goes with
    the last process in it, and the link with the namespace.
    """

    def __init__(self, folder: Path) -> None:
        number = (
            os.getpid() % 2**14
        )  # of the network for tests of devices, 198.18.0.0/15, each process has four addresses
        self.outside, self.inside = (f"198.18.{number >> 6}.{(number & 63) * 4 + n}" for n in (1, 2))
        self._folder = folder
        self._tools = {name: program(name, package) for name, package in _PROGRAMS.items()}

    def __enter__(self) -> Self:
        line = [self._tools["unshare"], "--net", "sh", "-c", "echo; read -r _"]
        self._keeper = subprocess.Popen(line, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE)
        assert self._keeper.stdout and self._keeper.stderr
        if not self._keeper.stdout.readline():
            pytest.skip(f"this machine lets nobody make a network: {self._keeper.stderr.read().decode().strip()}")
        here, there = f"test{os.getpid()}", "outside"
        self._run("ip", "link", "add", here, "type", "veth", "peer", "name", there, "netns", str(self._keeper.pid))
        for where, link, address in ((self._run, here, self.outside), (self._run_inside, there, self.inside)):
            where("ip", "address", "add", f"{address}/30", "dev", link)
            where("ip", "link", "set", link, "up")
        self._run_inside("ip", "link", "set", "lo", "up")
        return self

    def __exit__(self, *_: object) -> None:
        self._keeper.communicate()

    def program(self, binary: str) -> str:
        """Give a program that becomes this one, inside."""
        inside = self._folder / f"{Path(binary).name}-inside"
        inside.write_text(f'#!/bin/sh\nexec {" ".join(self._entering)} "{binary}" "$@"\n')
        inside.chmod(0o755)
        return str(inside)

    def cut(self) -> None:
        """Let no packet in or out; nobody is told."""
        self._run_inside("nft", _SILENCE)

    def join(self) -> None:
        """Let packets through again."""
        self._run_inside("nft", "delete table inet cut")

    @property
    def _entering(self) -> tuple[str, str]:
        return self._tools["nsenter"], f"--net=/proc/{self._keeper.pid}/ns/net"

    def _run_inside(self, name: str, *words: str) -> None:
        subprocess.run([*self._entering, self._tools[name], *words], check=True)

    def _run(self, name: str, *words: str) -> None:
        subprocess.run([self._tools[name], *words], check=True)


_PROGRAMS = {"unshare": "util-linux", "nsenter": "util-linux", "ip": "iproute2", "nft": "nftables"}
