"""Run one fault under load, and compare the ledger with what Redis has kept.

Two hosts each run a worker and two producers. The host "near" shares the primary's fate in some faults. "far" never
does.
"""

import time
from collections import Counter, defaultdict
from itertools import combinations, pairwise
from typing import Any, NamedTuple

from shampoo_queue import Shampoo
from tests.support.deployment import RECOVERY_SECONDS
from tests.support.servers import wait_until
from tests.system.partitions import clients
from tests.system.partitions.clients import Entry, read_ledger
from tests.system.partitions.network import Host, Network
from tests.system.partitions.topologies import TOPOLOGIES, Node, move_name

CLI = "shampoo_queue.cli"
PRODUCERS = ("sync", "async")
SLOW_JOBS = 150  # a backlog from which both sides of a partition can claim
ISOLATION_SECONDS = 20
MAX_LOSS_SECONDS = 15  # a primary without replicas stops after about ten; it checks them once a second
DEAF_SECONDS = 6  # longer than `socket_timeout`, and shorter than `retry_seconds`


class Scenario(NamedTuple):
    """What one run does. `Run._inflict` describes the faults."""

    topology: str
    fault: str
    durability: str


class Run:
    """The servers and clients of one scenario. Each method raises `TimeoutError` if what it waits for does not come."""

    def __init__(self, network: Network, scenario: Scenario) -> None:
        self._network = network
        self._scenario = scenario
        url, self._nodes, self._sentinels = TOPOLOGIES[scenario.topology](network)
        self._primary = _await_primary(self._nodes)
        self._near = network.add_host("near")
        self._far = network.add_host("far")
        network.env |= {"SHAMPOO_URL": url, "SHAMPOO_DURABILITY": scenario.durability}
        network.env["LEDGER_FOLDER"] = str(network.folder)
        with Shampoo.connect(self._primary.url) as queue:
            for number in range(SLOW_JOBS):
                queue.client().enqueue(kind="slow", payload=f"slow-{number}")
        self._producers = []
        for host in (self._near, self._far):
            host.start_python("worker", CLI, "work", f"{clients.__name__}:worker")
            self._producers += [host.start_python(mode, clients.__name__, mode) for mode in PRODUCERS]
        self._await_clients(self._near, self._far)

    def execute(self) -> dict[str, Any]:
        """Inflict the fault, drain the queue, and return the figures. "problems" lists the checks that failed."""
        cut_at = time.monotonic()
        self._inflict()
        dropped_packets = self._network.heal()
        if self._scenario.topology != "single":
            self._primary.await_replicas(2)  # a deposed primary has rejoined
        self._await_clients(self._near, self._far)
        drained_at = time.monotonic()
        stored = self._drain()

        ledger = read_ledger(self._network.folder)
        report = judge(self._scenario, ledger, stored, cut_at)
        report["longest_pause_seconds"] = measure_pauses(ledger, stored, cut_at, drained_at)
        if not dropped_packets:
            report["problems"].append("no packet was dropped")
        if self._far.start_python("doctor", CLI, "doctor").wait(RECOVERY_SECONDS):
            report["problems"].append("doctor found a problem")
        return report

    def _inflict(self) -> None:
        network = self._network
        old = self._primary.host
        match self._scenario.fault:
            case "silent":  # nothing reaches the primary, or leaves it
                network.cut_off([old])
                self._await_failover(self._near, self._far)
            case "mute":  # the primary receives packets, but its own are lost
                network.cut_off([old], ["out"])
                self._await_failover(self._near, self._far)
            case "isolated":  # the primary goes on serving some clients
                network.cut_off([old, self._near])
                time.sleep(ISOLATION_SECONDS)
                self._await_failover(self._far)
            case "split":  # the same, but a replica stays with the primary and confirms its writes
                network.cut_off([old, self._nodes[1].host, self._sentinels[0].host, self._near])
                time.sleep(ISOLATION_SECONDS)
                # Do not wait for clients. The new primary has no replica, so it takes no writes until the cut ends.
                self._primary = self._nodes[2]
                wait_until(lambda: self._primary.call("ROLE")[0] == "master", "a failover", RECOVERY_SECONDS)
            case "deaf-client":  # creates are applied, but their replies are lost, so they are sent again
                network.cut_off([self._near], ["in"])
                time.sleep(DEAF_SECONDS)
            case "moved":  # the primary goes silent, and its name moves to the replica
                network.cut_off([old])
                self._nodes[1].call("REPLICAOF", "NO", "ONE")
                move_name(self._nodes[1].host)
                self._await_failover(self._near, self._far)

    def _await_failover(self, *hosts: Host) -> None:
        self._primary = _await_primary([node for node in self._nodes if node is not self._primary])
        self._await_clients(*hosts)

    def _await_clients(self, *hosts: Host) -> None:
        """Wait until each producer on these hosts has created another job, and each worker has run one."""
        since = time.monotonic()
        expected = {f"{host.name}-{role}" for host in hosts for role in ("worker", *PRODUCERS)}

        def have_worked() -> bool:
            time.sleep(0.2)  # faster polling would take CPU from the clients
            ledger = read_ledger(self._network.folder)
            return expected <= {entry.process for entry in ledger if entry.started_at > since and not entry.error}

        wait_until(have_worked, f"each of {sorted(expected)} works")

    def _drain(self) -> Counter[str]:
        """Stop the producers, wait until every job is completed, and return how many jobs have each payload."""
        (self._network.folder / "drain").touch()
        for producer in self._producers:
            producer.wait(RECOVERY_SECONDS)
        prefix = "shampoo:{default}:"
        job_ids = self._primary.call("ZRANGE", f"{prefix}jobs", "0", "-1")
        with Shampoo.connect(self._primary.url) as queue:
            client = queue.client()
            unfinished = list(job_ids)

            def are_completed() -> bool:
                unfinished[:] = [job_id for job_id in unfinished if client.job(job_id).state != "completed"]
                return not unfinished

            wait_until(are_completed, "every job is completed", RECOVERY_SECONDS)
        return Counter(self._primary.call("MGET", *(f"{prefix}payload:{job_id}" for job_id in job_ids)))


def _await_primary(nodes: list[Node]) -> Node:
    wait_until(lambda: any(node.takes_writes() for node in nodes), "a primary takes writes", RECOVERY_SECONDS)
    return next(node for node in nodes if node.takes_writes())


def judge(scenario: Scenario, ledger: list[Entry], stored: Counter[str], cut_at: float) -> dict[str, Any]:
    """Count what was lost or repeated, and list the promises that were broken."""
    creates = []
    runs = defaultdict(list)
    for entry in ledger:
        if entry.is_run:
            runs[entry.payload].append(entry)
        else:
            creates.append(entry)
    errors = Counter(entry.error for entry in creates if entry.error)
    lost = [entry for entry in creates if not entry.error and entry.payload not in stored]
    repeated = [entries for entries in runs.values() if len(entries) > 1]
    loss_seconds = max((entry.started_at - cut_at for entry in lost), default=0.0)
    # In a split, one replica confirms the old primary's writes throughout. That loss is reported, but is no problem.
    expects_loss = (scenario.fault, scenario.durability) == ("split", "replicated:1")
    is_near_cut_off = scenario.fault in ("isolated", "split")
    checks = {
        "a create was duplicated": max(stored.values()) > 1,
        "a replicated create was lost": lost and scenario.durability != "memory" and not expects_loss,
        "a cut-off primary took writes for too long": loss_seconds > MAX_LOSS_SECONDS and not expects_loss,
        "a job was completed without a run": stored.keys() - runs.keys(),
        "a create failed although the name led to a healthy server": scenario.fault == "moved" and errors,
        "the isolated primary took no write": is_near_cut_off and not (lost or errors["NotDurable"]),
    }
    return {
        "problems": [problem for problem, has_failed in checks.items() if has_failed],
        "acknowledged": len(creates) - errors.total(),
        "lost": len(lost),
        "loss_seconds": round(loss_seconds, 1),
        "errors": errors,
        "ran_again": len(repeated),
        "ran_twice_at_once": sum(map(_overlap, repeated)),
    }


def _overlap(runs: list[Entry]) -> bool:
    return any(later.started_at < earlier.ended_at for earlier, later in combinations(runs, 2))


def measure_pauses(ledger: list[Entry], stored: Counter[str], since: float, until: float) -> dict[str, float]:
    """Return the longest time for which each process neither created nor started a job that Redis has kept."""
    times: dict[str, list[float]] = defaultdict(lambda: [since, until])
    for entry in ledger:
        replied_at = entry.started_at if entry.is_run else entry.ended_at
        if since < replied_at < until and entry.payload in stored and not entry.error:
            times[entry.process].append(replied_at)
    pauses = {}
    for process in sorted(times):
        longest = max(later - earlier for earlier, later in pairwise(sorted(times[process])))
        pauses[process] = round(longest, 1)
    return pauses
