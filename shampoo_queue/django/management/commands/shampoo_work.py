"""`manage.py shampoo_work`: run `shampoo work` on the tasks of one backend."""

import os
import sys
from argparse import ArgumentParser
from typing import Any

from django import db
from django.core.management.base import BaseCommand, CommandError

from shampoo_queue import cli
from shampoo_queue.cli.subcommands.services.work import work
from shampoo_queue.contract import safe_name
from shampoo_queue.django.apps import list_backends
from shampoo_queue.django.backend import DEFAULT_ALIAS, ShampooBackend
from shampoo_queue.django.execution import Selection

ENTRY_MODULE = "shampoo_queue.django.entry"
EXEC_OPTIONS = {"command", "lease_seconds", "time_limit", "idle_limit", "attempts"}
CHECKOUT_OPTIONS = {"checkout", "checkout_dir", "allowed_repos"}
# The options of `shampoo work` that this command accepts. Their values are passed on for `shampoo work` to validate.
WORK_OPTIONS: list[Any] = [
    option for option in work.params if option.name not in {"target", *EXEC_OPTIONS, *CHECKOUT_OPTIONS}
]
OWN_HELP = {
    "concurrency": "Maximum running tasks per process, across all queues. It is also the limit of each queue, "
    "unless the backend's OPTIONS set concurrency: that limit is never raised."
}


class Command(BaseCommand):
    """Takes the options of `shampoo work`, other than those for shell commands."""

    help = "Run a worker for the tasks of a shampoo_queue backend."

    def add_arguments(self, parser: ArgumentParser) -> None:
        parser.add_argument("--backend", metavar="ALIAS", help="Its key in TASKS. Default: 'default', or the only one.")
        parser.add_argument(
            "--queue", dest="queues", action="append", metavar="NAME", help="Run only this queue. Can be repeated."
        )
        for option in WORK_OPTIONS:
            description = OWN_HELP.get(option.name, option.help or "")
            settings = {"dest": option.name, "help": description.replace("%", "%%")}
            if option.is_flag:
                settings["action"] = "store_true"
            else:
                settings["action"] = "append" if option.multiple else "store"
                settings["metavar"] = option.metavar
            parser.add_argument(*option.opts, **settings)

    def handle(self, *args: Any, **options: Any) -> None:
        backend = _select_backend(options["backend"])
        concurrency = str(options["concurrency"])
        queue_names = sorted(set(options["queues"] or ()))
        _check_queues(backend, queue_names)
        limit = int(concurrency) if concurrency.isdecimal() else None
        Selection(backend.alias, queue_names, limit).export()
        # Force a new import. After an earlier `call_command`, the cached module would have that call's `Selection`.
        sys.modules.pop(ENTRY_MODULE, None)
        _export_import_path()
        # Close any database connections that Django's system checks opened. This thread runs no tasks, so it does not
        # need them.
        db.connections.close_all()
        status = cli.main(["work", f"{ENTRY_MODULE}:app", *_list_arguments(options)])
        if status:
            sys.exit(status)


def _select_backend(alias: str | None) -> ShampooBackend:
    backends = {backend.alias: backend for backend in list_backends()}
    if not backends:
        raise CommandError("no backend in the setting TASKS is shampoo_queue.django.ShampooBackend: add one")
    if alias is None and len(backends) == 1:
        (alias,) = backends
    backend = backends.get(alias or DEFAULT_ALIAS)
    if backend is None:
        raise CommandError(f"give --backend with one of: {', '.join(backends)}")
    return backend


def _check_queues(backend: ShampooBackend, names: list[str]) -> None:
    for name in names:
        if backend.queues and name not in backend.queues:
            raise CommandError(f"unknown queue {safe_name(name)}: choose from {', '.join(sorted(backend.queues))}")


def _list_arguments(options: dict[str, Any]) -> list[str]:
    arguments = []
    for option in WORK_OPTIONS:
        flag = option.opts[0]
        value = options[option.name]
        if value is True:
            arguments.append(flag)
        elif isinstance(value, list | tuple):
            arguments += [f"{flag}={item}" for item in value]
        elif value is not None and value is not False:
            arguments.append(f"{flag}={value}")
    return arguments


def _export_import_path() -> None:
    """Let supervised processes, which do not run manage.py, import the project from any directory."""
    installation = tuple(os.path.join(prefix, "lib") for prefix in (sys.prefix, sys.base_prefix))
    folders = [os.path.abspath(folder) for folder in sys.path if not folder.startswith(installation)]
    os.environ["PYTHONPATH"] = os.pathsep.join(folders)
