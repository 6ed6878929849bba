"""Test hosts as network namespaces, on a bridge that has no route out.

The namespaces have no names, so the kernel removes each with its last process. `spawn` makes those processes die with
this one.
"""

import os
import re
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

from tests.support.programs import require
from tests.support.servers import spawn, wait_until

ROOT = Path(__file__).resolve().parents[3]


class Host:
    """A network namespace. It has its own mounts too, so that it can have its own /etc/hosts."""

    def __init__(self, network: Network, name: str, address: str = "") -> None:
        self.network = network
        self.name = name
        self.address = address
        self.pid = network.start(name, [require("unshare"), "--net", "--mount", "sleep", "infinity"]).pid
        # Until `unshare` has started `sleep`, a command could still change this machine's own network or mounts.
        wait_until(lambda: Path(f"/proc/{self.pid}/cmdline").read_text().startswith("sleep"), f"{name} is isolated")
        self._enter = [require("nsenter"), f"--target={self.pid}", "--net", "--mount"]

    def run(self, *command: str) -> str:
        """Run a command on this host and return its output. Raises `CalledProcessError`."""
        return subprocess.check_output([*self._enter, *command], text=True, timeout=60)

    def start(self, role: str, *command: str) -> subprocess.Popen[bytes]:
        """Start a process on this host. ``role`` names its log."""
        return self.network.start(f"{self.name}-{role}", [*self._enter, *command])

    def start_python(self, role: str, module: str, *arguments: str) -> subprocess.Popen[bytes]:
        """Start a module of this checkout on this host."""
        return self.start(role, sys.executable, "-m", module, *arguments)


class Network:
    """The hosts and their processes. All files are in ``folder``."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.hosts: list[Host] = []
        self.env = {"PATH": os.environ["PATH"], "PYTHONPATH": str(ROOT)}
        self.names = folder / "hosts"  # every host's /etc/hosts
        self.names.touch()
        self._processes: list[subprocess.Popen[bytes]] = []
        self._switch = Host(self, "switch")
        self._switch.run("ip", "link", "add", "br0", "up", "type", "bridge")
        self._switch.run("nft", "add table bridge faults")
        self._switch.run("nft", "add chain bridge faults cuts { type filter hook forward priority 0; }")

    def start(self, name: str, command: Sequence[str]) -> subprocess.Popen[bytes]:
        """Start a process that `close` kills."""
        process = spawn(command, self.folder / f"{name}.log", self.env | {"PROCESS_NAME": name})
        self._processes.append(process)
        return process

    def add_host(self, name: str) -> Host:
        """Return a new host, whose port on the bridge has the same name."""
        host = Host(self, name, f"10.77.0.{len(self.hosts) + 1}")
        self.hosts.append(host)
        self._switch.run(*f"ip link add name {name} up master br0 type veth peer name eth0 netns {host.pid}".split())
        host.run("ip", "address", "add", f"{host.address}/24", "dev", "eth0")
        for device in ("lo", "eth0"):
            host.run("ip", "link", "set", device, "up")
        host.run("mount", "--bind", str(self.names), "/etc/hosts")
        return host

    def cut_off(self, side: Sequence[Host], directions: Sequence[str] = ("in", "out")) -> None:
        """Drop the packets between some hosts and the rest. ARP still passes, so that no sender gets an error."""
        ports = "{ " + ", ".join(f'"{host.name}"' for host in side) + " }"
        matches = {"in": f"iifname != {ports} oifname {ports}", "out": f"iifname {ports} oifname != {ports}"}
        rules = [f"add rule bridge faults cuts {matches[each]} ether type ip counter drop" for each in directions]
        self._switch.run("nft", "; ".join(rules))

    def heal(self) -> int:
        """Let all packets pass again, and return how many were dropped."""
        rules = self._switch.run("nft", "list chain bridge faults cuts")
        self._switch.run("nft", "flush chain bridge faults cuts")
        return sum(map(int, re.findall(r"packets (\d+)", rules)))

    def close(self) -> None:
        """Kill all processes, which also removes the namespaces."""
        for process in self._processes:
            process.kill()
        for process in self._processes:
            process.wait()
