"""`make test-compose`: follow the Compose section of the deployment guide on a real engine, then upgrade the stack.

It works in a temporary copy with its own project, image, ports and secrets, so it can run beside a real deployment.
It needs only the standard library.
"""

import json
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

ROOT = Path(__file__).parents[2]
FILES = (".dockerignore", "pyproject.toml", "README.md", "LICENSE")
FOLDERS = ("deploy", "examples", "lua", "shampoo_queue")
OPERATORS_FILES = ("secrets", "secrets.yaml", ".env", "*.override.*", "mine")
SERVERS = "serve-1 serve-2"
PRIMES_BELOW_1000 = "168"


class Stack:
    """A copy of the repository in ``folder``, and the Compose project that runs from it."""

    def __init__(self, folder: Path) -> None:
        self.name = f"shampoo-test-{os.urandom(4).hex()}"
        self._deploy = folder / "deploy"
        self._environment = {name: value for name, value in os.environ.items() if not name.startswith("COMPOSE_")}
        self._environment |= {"COMPOSE_PROJECT_NAME": self.name, "USER": "test", "no_proxy": "localhost"}
        for name in FILES:
            shutil.copy(ROOT / name, folder)
        for name in FOLDERS:
            shutil.copytree(ROOT / name, folder / name, ignore=shutil.ignore_patterns(*OPERATORS_FILES))
        (self._deploy / "compose/secrets").mkdir()

        with socket.create_server(("127.0.0.1", 0)) as probe:
            self._port = probe.getsockname()[1]
        self._edit("compose.yaml", "image: shampoo_queue\n", f"image: {self.name}\n")
        self._edit("compose.yaml", "127.0.0.1:8443:", f"127.0.0.1:{self._port}:")
        self._edit("compose.yaml", "127.0.0.1:3000:", "127.0.0.1::")
        self._edit("README.md", "localhost:8443", f"localhost:{self._port}")
        (self._install,) = self._read_blocks("Start the stack")
        (self._first_job,) = self._read_blocks("Run a first job")
        self._build, self._convert, self._replace = self._read_blocks("Upgrade the stack")
        self._images = [self.name]

    def install(self) -> None:
        self.run(f"cd ..\n{self._install}")

    def complete_job(self) -> None:
        (function,) = re.findall(r"^shampoo\(\).*", self._install, re.MULTILINE)
        job = json.loads(self.run(f"{function}\n{self._first_job}"))
        if (job["state"], job["result"]) != ("completed", PRIMES_BELOW_1000):
            sys.exit(f"the job did not complete: {job}")

    def upgrade(self) -> None:
        """Replace the running containers with those of a new image."""
        self._build_new_image()
        self.run(self._replace)

    def upgrade_with_a_stop(self) -> None:
        """The servers get new addresses, and the proxy must work as soon as Compose has finished."""
        self._build_new_image()
        self._move_servers(stop="docker compose stop", start=self._convert + self._replace)

    def replace_servers(self) -> None:
        """Compose does not restart the proxy for this, so wait for its health check to reload it."""
        self._move_servers(stop="docker compose rm -sf", start="docker compose up -d")
        self.run(f"curl -fsk --retry 30 --retry-delay 1 https://localhost:{self._port}/livez")

    def remove(self) -> None:
        """Remove the containers, networks, volumes and images. Base images and the build cache are shared, and stay."""
        with ExitStack() as steps:  # each runs even if another fails, from the last to the first
            steps.callback(self.run, f"docker image rm -f {' '.join(self._images)}")
            steps.callback(self.run, "docker compose down --volumes --remove-orphans --timeout 1")
            steps.callback(self.run, f"for id in $(docker ps -aqf label={self.name}); do docker rm -f $id; done")

    def run(self, script: str) -> str:
        """Feed a script to a shell in ``deploy/``, as pasting does, and return its stdout. Exits if a command fails."""
        shell = ["bash", "-e", "-o", "pipefail"]
        result = subprocess.run(
            shell, input=script, cwd=self._deploy, env=self._environment, stdout=subprocess.PIPE, text=True, check=False
        )
        if result.returncode:
            sys.exit(f"{result.stdout}\nThis failed with status {result.returncode}:\n{script}")
        return result.stdout.strip()

    def _build_new_image(self) -> None:
        """The current image gets another tag first, so that `remove` finds it."""
        tag = f"old-{len(self._images)}"
        self._images.append(f"{self.name}:{tag}")
        self.run(f"docker tag {self.name} {self.name}:{tag}")
        (self._deploy.parent / "examples" / f"newer-than-{tag}").touch()
        self.run(self._build)

    def _move_servers(self, stop: str, start: str) -> None:
        """Stop the servers, and start them while idle containers hold their old addresses."""
        servers = f"$(docker compose ps -q {SERVERS})"
        old = self._list_addresses(servers)
        self.run(f"{stop} {SERVERS}")
        idle = f"docker run -d --label {self.name} --network {self.name}_inside --entrypoint sleep {self.name} 900"
        taken: set[str] = set()
        while not old <= taken and len(taken) < 10:  # Docker hands out the lowest free address
            taken |= self._list_addresses(self.run(idle))
        self.run(start)
        if old & self._list_addresses(servers):
            sys.exit("a server has kept its address, so the next job would prove nothing")

    def _list_addresses(self, containers: str) -> set[str]:
        template = "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}"
        return set(self.run(f"docker inspect --format '{template}' {containers}").split())

    def _read_blocks(self, heading: str) -> list[str]:
        """Return the shell blocks under a heading of the guide."""
        guide = (self._deploy / "README.md").read_text("utf-8")
        section = guide.partition(f"\n### {heading}\n")[2].partition("\n##")[0]
        return re.findall(r"```sh\n(.*?)```", section, re.DOTALL)

    def _edit(self, name: str, old: str, new: str) -> None:
        path = self._deploy / name
        text = path.read_text("utf-8")
        if old not in text:
            sys.exit(f"deploy/{name} lacks {old!r}, which the test must replace to stay apart from a real deployment")
        path.write_text(text.replace(old, new), "utf-8")


def require_programs() -> None:
    for command in ("docker info", "docker compose version", "bash --version", "curl --version", "openssl version"):
        if subprocess.run(command, shell=True, capture_output=True, check=False).returncode:
            sys.exit(f"This test needs a running Docker with Compose, and bash, curl and OpenSSL: `{command}` failed.")


def main() -> None:
    require_programs()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that a cancelled run cleans up too
    # Inside the checkout, because an engine in a virtual machine or a snap may not see the system's temporary folder.
    (ROOT / "build").mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="compose-", dir=ROOT / "build") as folder:
        stack = Stack(Path(folder))
        try:
            for step in (stack.install, stack.upgrade, stack.upgrade_with_a_stop, stack.replace_servers):
                print(f"== {stack.name}: {step.__name__}", file=sys.stderr)
                step()
                stack.complete_job()
        except SystemExit:
            stack.run("docker compose logs --tail 10 >&2 || true")
            raise
        finally:
            stack.remove()
    print("passed: a job completed through nginx, before and after the servers got new addresses", file=sys.stderr)


if __name__ == "__main__":
    main()
