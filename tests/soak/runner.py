"""Run rounds of the workload under faults, and check each round."""

import gc
import shutil
import time
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from pathlib import Path

import psutil
from redis import ResponseError

from shampoo_queue import Shampoo
from tests.soak import cleanup, clock, pipelines, recorder, resuming, retention
from tests.soak.checker import CheckResult, Violation, check_history
from tests.soak.decoding import TOKEN_OWNER
from tests.soak.faults import FaultInjector
from tests.soak.fleet import PROCESSES, SoakFleet
from tests.soak.history import build_history
from tests.soak.journal import RecordingQueue, read_journals
from tests.soak.pipeline_checks import check_pipelines
from tests.soak.progress import ProgressChecks
from tests.soak.workload import (
    CLAIMS_PER_SECOND,
    KIND_LIMITS,
    RATED_KIND,
    SCHEDULE,
    RoundConfig,
    open_quorum,
    register_principals,
)
from tests.support.long_run.runner import describe_server
from tests.support.servers import Server, free_port

PROFILE = "soak"
ROUND_SECONDS = 30.0
FAULT_SECONDS = 5.0  # between two progress checks
# Every write is on disk before it is acknowledged, so no fault may lose one.
SERVER_OPTIONS: tuple[str, ...] = ("--appendonly", "yes", "--appendfsync", "always", "--maxmemory-policy", "noeviction")
SERVER_OPTIONS += ("--latency-tracking", "no")  # it updates a histogram for every command of a script


@dataclass
class Report:
    """Running totals. `memory` has one sample per round, in bytes, for each long-lived process and the stored data."""

    server: str = ""
    scripting: str = ""
    rounds: int = 0
    counts: Counter[str] = field(default_factory=Counter)
    faults: Counter[str] = field(default_factory=Counter)
    longest_wait_seconds: float = 0.0  # of a probe of the progress check
    memory: dict[str, list[int]] = field(default_factory=lambda: defaultdict(list))
    violations: list[Violation] = field(default_factory=list)


def run_soak(directory: Path, binary: str, seconds: float, seed: int, faults: Sequence[str]) -> Iterator[Report]:
    """Yield the report after each round, until the time is up or a check fails.

    After a violation, `directory` contains the round's journals, the logs and the server's data.
    """
    lua = directory / "lua"
    recorder.copy_scripts(lua)
    if "step-clock" in faults:
        clock.install(lua)
    recorder.use_scripts(PROFILE, lua)
    with (
        Server(binary, directory, *SERVER_OPTIONS) as server,
        ExitStack() as stack,
        Shampoo.connect(server.url, profile=PROFILE) as queue,
    ):
        fleet = SoakFleet(stack, directory)
        register_principals(queue)
        pipelines.set_up(server.url)
        for setting, limit in retention.LIMITS.items():
            queue.ops.change_setting(setting, limit)
        queue.ops.change_setting("keep_batches", retention.KEEP_BATCHES)
        for kind, limit in KIND_LIMITS.items():
            queue.ops.limit_kind(kind, limit)
        queue.ops.rate_limit_kind(RATED_KIND, f"{CLAIMS_PER_SECOND}/s")
        token = queue.registry.issue_token(TOKEN_OWNER).token
        injector = FaultInjector(fleet, server, faults, seed)
        report = Report(describe_server(server), _find_scripting(server), faults=injector.counts)
        journals = directory / "journals"
        deadline = time.monotonic() + seconds
        while not report.violations and (remaining := deadline - time.monotonic()) > 0:
            report.rounds += 1
            shutil.rmtree(journals, ignore_errors=True)
            journals.mkdir()
            config = RoundConfig(
                url=server.url,
                profile=PROFILE,
                directory=str(journals),
                seed=f"{seed}-{report.rounds}",
                quorum_id=open_quorum(queue),
                webhook_url=f"{fleet.receiver_url}/",
                lua_folder=str(lua),
                http_port=free_port(),
                token=token,
            )
            progress = ProgressChecks()
            result = _run_round(queue, server, config, fleet, injector, progress, min(ROUND_SECONDS, remaining))
            report.counts.update(result.counts, progress_checks=progress.runs, probes=progress.probes)
            report.longest_wait_seconds = max(report.longest_wait_seconds, progress.longest_wait_seconds)
            report.violations = result.violations
            if not report.violations:
                server.call("DEL", recorder.EVENTS_KEY)
                with suppress(ResponseError):  # a rewrite is already running
                    server.call("BGREWRITEAOF")  # or every restart would replay the earlier rounds
            _sample_memory(report, fleet, server)
            yield report


def _find_scripting(server: Server) -> str:
    """Return the scripting mode that the server has seen in use."""
    return "evalsha" if "cmdstat_evalsha" in server.call("INFO", "commandstats") else "functions"


def _run_round(
    queue: Shampoo,
    server: Server,
    config: RoundConfig,
    fleet: SoakFleet,
    injector: FaultInjector,
    progress: ProgressChecks,
    seconds: float,
) -> CheckResult:
    injector.reset_clock()
    queue.client("c1").add_schedule(**SCHEDULE)
    fleet.start_round(config)
    overruns = _alternate_faults_and_checks(server, config, fleet, injector, progress, seconds)
    problems = fleet.stop_round()
    queue.client("c1").remove_schedule(SCHEDULE["name"], project=SCHEDULE["project"])
    step_counts = Counter[str]()
    problems += resuming.finish_round(queue, Path(config.directory), step_counts)
    problems += cleanup.finish_remaining_jobs(config.url, config.profile, Path(config.directory))
    # A history is large and is freed all at once, so check it in a throwaway process without garbage collection.
    with ProcessPoolExecutor(1, PROCESSES, gc.disable) as pool:
        result = pool.submit(_check_round, config, injector.repeated_times).result()
    result.counts.update(step_counts)
    overruns += retention.check_limits(server, PROFILE)
    problems += cleanup.check_consistency(queue)
    stored, pipeline_problems = pipelines.finish(config)
    pipeline_problems += check_pipelines(pipelines.read_log(config.directory), stored, result.counts)
    result.violations += [Violation("pipeline", [problem]) for problem in pipeline_problems]
    result.violations += [Violation("retention", [overrun]) for overrun in overruns]
    result.violations[:0] = [Violation("end of round", [problem]) for problem in problems]
    result.violations[:0] = [Violation("no progress", [problem]) for problem in progress.problems]
    return result


def _alternate_faults_and_checks(
    server: Server,
    config: RoundConfig,
    fleet: SoakFleet,
    injector: FaultInjector,
    progress: ProgressChecks,
    seconds: float,
) -> list[str]:
    """Return a message for each retention limit that was found exceeded."""
    overruns: list[str] = []
    deadline = time.monotonic() + seconds
    with RecordingQueue.open(config.url, config.profile, config.journal) as queue:
        while not progress.problems and (remaining := deadline - time.monotonic()) > 0:
            injector.run(min(FAULT_SECONDS, remaining))
            progress.run(queue.client("c1"), fleet.worker_names)
            overruns += retention.check_limits(server, PROFILE)
    return overruns


def _check_round(config: RoundConfig, repeated: clock.RepeatedTimes) -> CheckResult:
    with Shampoo.connect(config.url, profile=config.profile) as queue:
        records = read_journals(Path(config.directory))
        history = build_history(records, recorder.read_events(queue), repeated)
        history.batches = {batch.batch_id: batch for batch in cleanup.list_batches(queue)}
        return check_history(history)


def _sample_memory(report: Report, fleet: SoakFleet, server: Server) -> None:
    sizes = retention.measure_bounded_keys(server, PROFILE)
    report.memory["bounded keys"].append(sizes.total())
    if sizes.total() > retention.MAX_BYTES:
        report.violations.append(Violation("retention", [f"too many bytes remain: {dict(sizes.most_common(5))}"]))
    info = server.call("INFO", "memory")
    report.memory["stored data"].append(info["used_memory_dataset"])
    report.memory["server"].append(info["used_memory_rss"])
    for client in fleet.long_lived:
        with suppress(psutil.NoSuchProcess):
            report.memory[client.name].append(psutil.Process(client.pid).memory_info().rss)
