"""`shampoo conduct`, which takes the tasks of a plan to merged branches."""

import logging
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from typing import Any

import click
from click.core import ParameterSource

from shampoo_queue.cli import render, streams, values
from shampoo_queue.cli.invocation import Command, ExitStatus, current, setting_option
from shampoo_queue.cli.output import is_interactive
from shampoo_queue.cli.shared_options import caller_options, connect, export_connection
from shampoo_queue.cli.subcommands.services.plan_progress import LiveRows, StepPrinter
from shampoo_queue.client import Client, Shampoo
from shampoo_queue.client.environment import DEFAULT_NAME
from shampoo_queue.conductor.agents import PRESETS, Commands
from shampoo_queue.conductor.conductor import Conductor, Decisions
from shampoo_queue.conductor.opening import open_conductor
from shampoo_queue.conductor.own_workers import OwnWorkers
from shampoo_queue.conductor.plan import load_plan
from shampoo_queue.shell.inspection import check_command, check_foreground
from shampoo_queue.shell.interpreter import find_shell
from shampoo_queue.shell.pipefail import check_pipes
from shampoo_queue.transport.embedded import default_path
from shampoo_queue.util.signals import stop_on_signals
from shampoo_queue.worker.telemetry import log as worker_log

WORKER_OPTIONS = ("review", "check", "concurrency", "time_limit", "allow_failing_base")

project_option = setting_option(
    "--project", "SHAMPOO_PROJECT", "NAME", "The lanes' project. Default: the principal's only grant, or 'default'."
)


@click.command(cls=Command, params=[*caller_options(), project_option])
@click.argument("path", metavar="PLAN", type=click.Path(path_type=Path))
@click.option("--agent", type=values.choice(PRESETS), help="Code and review with this program.")
@click.option("--code", metavar="COMMAND", help="Code with this shell command, which gets its prompt on stdin.")
@click.option("--review", metavar="COMMAND", help="Review with this one. Default: that of --agent, or else a person.")
@click.option("--check", metavar="COMMAND", help="A shell command that must pass in a checkout before a task lands.")
@click.option("--concurrency", type=click.IntRange(min=1), default=3, help="How many commands run at once. Default: 3.")
@click.option(
    "--time-limit",
    type=values.duration,
    default=3600.0,
    metavar="SECONDS",
    help="Stop and retry a slower command. Default: 3600.",
)
@click.option("--allow-failing-base", is_flag=True, help="Do not run the check first, for a plan that repairs it.")
@click.option("--restart", is_flag=True, help="Cancel the plan's lanes and begin again. The target is never reset.")
@click.option(
    "--quorum",
    "quorum_id",
    type=values.pasted_id,
    metavar="ID",
    help="Continue a plan that was started on another machine.",
)
def conduct(path: Path, quorum_id: str | None, restart: bool, **options: Any) -> int:
    """Take a plan's tasks through coding, review and merging.

    PLAN is a TOML file that names a Git repository and its tasks. Each task gets a lane and a branch, jobs that code,
    check and review it, and one commit on the target branch.

    With --agent or --code, this command runs the jobs itself, and commits what the agent has changed. Otherwise run
    them with 'shampoo work --checkout'.

    Stop the command at any time, and repeat it to continue. It exits with 0 when every task is merged, and with 1 and
    a remedy for each stuck task when nothing can move. A terminal shows each step as text; otherwise it is a JSON line.

    \b
    Example. In a Git repository with a branch main, save this as search.toml:
      repo = "."
      [tasks]
      schema = { prompt = "Add a table for saved searches." }
      api = { prompt = "Add /searches.", after = ["schema"] }

    \b
    Then let an agent do the tasks, which land on the branch search:
      shampoo conduct search.toml --agent claude --check pytest
    """
    commands = _choose_commands(*(options[name] for name in ("agent", "code", "review", "check")))
    plan = load_plan(path)
    queue = connect()
    client = queue.client()
    project = _choose_project(client)
    settings: dict[str, Any] = {"quorum_id": quorum_id, "restart": restart, "commands": commands}
    with open_conductor(client, plan, default_path(), profile=queue.profile, project=project, **settings) as conductor:
        if is_interactive():
            render.show_line(f"{plan.name}: merging into {plan.target}; quorum {conductor.quorum_id}", "bold")
        else:
            streams.write_json({"plan": plan.name, "target": plan.target, "quorum_id": conductor.quorum_id})
        try:
            with stop_on_signals(_interrupt):
                if commands:
                    return _run_with_workers(conductor, queue, project, options)
                conductor.start()
                return _summarize(conductor, conductor.run(StepPrinter(plan).report))
        except KeyboardInterrupt:
            _explain_stop(conductor, restart)
            raise


def _choose_commands(agent: str | None, code: str | None, review: str | None, check: str | None) -> Commands | None:
    if agent is None and code is None:
        context = click.get_current_context()
        for name in WORKER_OPTIONS:
            if context.get_parameter_source(name) is not ParameterSource.DEFAULT:
                raise click.UsageError(f"--{name.replace('_', '-')} needs --agent or --code")
        return None
    commands = PRESETS[agent] if agent else Commands("")
    commands = replace(commands, code=code or commands.code, review=review or commands.review, check=check)
    check_command(commands.code, "--agent" if code is None else "--code")
    if commands.review:
        check_command(commands.review, "--agent" if review is None else "--review")
    for option, command in {"--code": code, "--review": review, "--check": check}.items():
        if command:
            check_foreground(command, option)
            check_pipes(command, option)
    return commands


def _choose_project(client: Client) -> str:
    project = current().environment.project
    if project is not None:
        return project
    grants = [name for name in client.grants() if name != "*"]
    return grants[0] if len(grants) == 1 else DEFAULT_NAME


def _interrupt(_force: bool) -> None:
    raise KeyboardInterrupt


def _run_with_workers(conductor: Conductor, queue: Shampoo, project: str, options: dict[str, Any]) -> int:
    plan = conductor.plan
    assert plan.commands
    export_connection()
    workers = OwnWorkers(
        plan, conductor.directory, project, concurrency=options["concurrency"], time_limit=options["time_limit"]
    )
    _announce(plan.commands)
    # Run the plan's check command before `conductor.start` creates the target branch. That way, if the check fails and
    # the user fixes the base branch, the next run creates the target from the fixed commit.
    needs_check = workers.has_check and not conductor.is_finished and not options["allow_failing_base"]
    if needs_check and not _check_base(workers, conductor.start_branch):
        return ExitStatus.FAILED
    conductor.start()

    with ExitStack() as stack:
        stack.callback(worker_log.setLevel, worker_log.logger.level)
        worker_log.setLevel(logging.CRITICAL)  # the conductor reports each job's errors itself
        raise_if_failed = stack.enter_context(workers.running(queue))
        progress: LiveRows | StepPrinter = StepPrinter(plan)
        if is_interactive():
            progress = LiveRows(plan, queue.client())
            stack.enter_context(progress.showing())

        def report(decided: Decisions) -> None:
            raise_if_failed()
            progress.report(decided)

        decided = conductor.run(report)
    status = _summarize(conductor, decided)
    if status == ExitStatus.OK:
        workers.delete_checkouts()
    return status


def _announce(commands: Commands) -> None:
    streams.log(
        f"code:    {commands.code}",
        f"check:   {commands.check or 'none, so tasks land without one; to add one, give --check'}",
        f"review:  {commands.review or 'none, so each task waits for a person; to add one, give --review'}",
        f"shell:   {find_shell().path}",
        "These commands run with your rights, in checkouts of the repository. That is no sandbox.",
    )


def _check_base(workers: OwnWorkers, branch: str) -> bool:
    streams.log("Running the check once before any agent starts.")
    if workers.check_base():
        return True
    streams.log(
        f"error: the check fails on {branch}, so no agent was started; its output is above.",
        f"Its checkout has only committed files. Fix the command or its environment, or commit a fix to {branch}.",
        "If the plan is meant to repair the check, add --allow-failing-base.",
    )
    return False


def _summarize(conductor: Conductor, decided: Decisions) -> int:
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
        render.show_line(f"Every task is merged into {conductor.plan.target}.", "bold")
    return ExitStatus.OK


def _explain_stop(conductor: Conductor, restart: bool) -> None:
    plan = conductor.plan
    streams.log(f"Stopped. Merged tasks are on {plan.target}, and the others' work is on {plan.branch_prefix}*.")
    if plan.commands:
        streams.log("The agents were stopped too. Their unfinished files are kept, and they will start from those.")
    else:
        streams.log("Running jobs go on in their workers.")
    streams.log(f"To continue, repeat the command{' without --restart' if restart else ''}.")
