"""`shampoo conduct`."""

from __future__ import annotations

from pathlib import Path

import click

from shampoo_queue.cli import streams
from shampoo_queue.cli.base import Command, ExitStatus, current, setting_option
from shampoo_queue.cli.options import caller_options, connect
from shampoo_queue.cli.output import is_interactive
from shampoo_queue.client import Client
from shampoo_queue.client.environment import DEFAULT_NAME
from shampoo_queue.conductor.conductor import Decisions, open_conductor
from shampoo_queue.conductor.decisions import Decision
from shampoo_queue.conductor.plan import load_plan
from shampoo_queue.transport.embedded import default_path

STEP_STYLES = {"merged": "green", "problem": "yellow", "stuck": "red", "waiting": "dim", "start": "dim"}

project_option = setting_option(
    "--project", "SHAMPOO_PROJECT", "NAME", "The lanes' project. Default: the principal's only grant, or 'default'."
)


@click.command(cls=Command, params=[*caller_options(), project_option])
@click.argument("path", metavar="PLAN", type=click.Path(path_type=Path))
@click.option("--quorum", "quorum_id", metavar="ID", help="Continue a plan that was started on another machine.")
@click.option("--restart", is_flag=True, help="Cancel the plan's lanes and begin again. The target is never reset.")
def conduct(path: Path, quorum_id: str | None, restart: bool) -> int:
    """Take a plan's tasks through coding, review and merging.

    PLAN is a TOML file that names a Git repository and its tasks. Each task gets a lane and a branch, jobs that code,
    check and review it, and one commit on the target branch. Run the jobs with 'shampoo work --checkout'.

    Stop the command at any time, and repeat it to continue. It exits with 0 when every task is merged, and with 1 and
    a remedy for each stuck task when nothing can move. A terminal shows each step as text; otherwise it is a JSON line.
    """
    plan = load_plan(path)
    queue = connect()
    client = queue.client()
    project = _choose_project(client)
    options = {"profile": queue.profile, "project": project}
    with open_conductor(client, plan, default_path(), quorum_id=quorum_id, restart=restart, **options) as conductor:
        conductor.start()
        printer = StepPrinter(max(len(task.name) for task in plan.tasks))
        if is_interactive():
            _show(f"{plan.name}: merging into {plan.target}; quorum {conductor.quorum_id}", "bold")
        else:
            streams.write_json({"plan": plan.name, "target": plan.target, "quorum_id": conductor.quorum_id})
        decided = conductor.run(printer.print_changes)
    stuck = {name: decision for name, decision in decided.items() if decision.step == "stuck"}
    for name, decision in stuck.items():
        streams.log(f"{name} is stuck: {decision.detail}")
        if decision.job_id:
            streams.log(f"  output: shampoo job log {decision.job_id}")
        streams.log(f"  remedy: {decision.remedy}")
    if stuck:
        streams.log("Then run this command again.")
        return ExitStatus.FAILED
    if is_interactive():
        _show(f"Every task is merged into {plan.target}.", "bold")
    return ExitStatus.OK


def _choose_project(client: Client) -> str:
    project = current().environment.project
    if project is not None:
        return project
    grants = [name for name in client.grants() if name != "*"]
    return grants[0] if len(grants) == 1 else DEFAULT_NAME


class StepPrinter:
    """Prints a line whenever a task's step changes."""

    def __init__(self, name_width: int) -> None:
        self._name_width = name_width
        self._printed: dict[str, dict[str, str | None]] = {}

    def print_changes(self, decided: Decisions) -> None:
        """Print the decisions that differ from the last ones."""
        for name, decision in decided.items():
            if decision.is_passing:
                continue
            line = {
                "task": name,
                "step": decision.step,
                "round": decision.round,
                "detail": decision.detail,
                "job_id": decision.job_id,
                "remedy": decision.remedy,
            }
            if line == self._printed.get(name):
                continue
            self._printed[name] = line
            if is_interactive():
                _show(self._format(name, decision), STEP_STYLES.get(decision.step, ""))
                if decision.remedy:  # the other tasks may run for hours before the summary is printed
                    _show(f"{'':<{self._name_width}}  to continue: {decision.remedy}", "")
            else:
                streams.write_json(line)

    def _format(self, name: str, decision: Decision) -> str:
        detail = decision.detail
        if decision.job_id:
            detail = f"round {decision.round}, {detail} (job {decision.job_id})"
        return f"{name:<{self._name_width}}  {decision.step:<7}  {detail}"


def _show(text: str, style: str) -> None:
    from shampoo_queue.cli import render

    render.show(render.line(text, style))
