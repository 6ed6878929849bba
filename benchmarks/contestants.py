"""Who takes part: the command lines by which each queue's producer and its worker are started."""

from __future__ import annotations

import sys
from dataclasses import dataclass
from typing import Any

from benchmarks.environments import Environments
from shampoo_queue.storage.keys import build_key

PROFILE, PROJECT, KIND = "bench", "p", "k"
PRODUCER, WORKER = "producer", "worker"
LOOP = "loop"
THREADS, CONCURRENT, BATCH = 8, 100, 25


@dataclass(frozen=True)
class Contestant:
    """One queue in one configuration. The command lines may name ``{bin}``, its environment's, and ``{url}``.

    ``work`` starts a worker as installed, ``drain`` one set to work off a backlog as fast as it can; who has none of
    the two takes no part in what needs it. ``left`` are commands that cost the same however long the queue is; their
    answers sum up to the jobs that have not ended.
    """

    name: str
    env: str  # a file of requirements/; "" is the environment that runs the benchmark
    work: str
    produce: str
    engine: str = "redis"
    note: str = ""
    drain: str = ""
    drain_note: str = ""
    left: tuple[str, ...] = ()
    bulk: bool = False  # whether its producer has a call for many jobs

    @property
    def label(self) -> str:
        return f"{self.name} on {self.engine}"

    @property
    def queue(self) -> str:
        """The queue that it is a form of; all forms of this project's create jobs in the same way."""
        return "shampoo" if self.ours else self.name

    @property
    def ours(self) -> bool:
        return self.name.startswith("shampoo")

    @property
    def is_loop(self) -> bool:
        return self.ours and self.name.endswith(f" {LOOP}")


def ours(engine: str) -> list[Contestant]:
    """Give this project's forms on an engine."""
    forms = {
        "sync": "claim_wait in a process of its own",
        "async": "claim_wait of asyncio in a process of its own",
        "worker-async": "Worker with an async handler",
        "worker-thread": "Worker with a handler in a thread",
    }
    return [_ours(form, engine, work=f"{{bin}}/python ours.py work {form}", note=note) for form, note in forms.items()]


def ours_draining(engine: str) -> list[Contestant]:
    """Give this project's ways to work off a backlog on an engine."""
    forms = {
        "worker-thread": (THREADS, f"Worker, handlers in {THREADS} threads"),
        "worker-async": (CONCURRENT, f"Worker, {CONCURRENT} async handlers at a time"),
        "batch": (BATCH, f"a loop that ends {BATCH} jobs and claims the next in one call"),
        LOOP: (1, "the contract's loop: job_claim and job_complete, one call each"),
    }
    return [
        _ours(form, engine, drain=f"{{bin}}/python ours.py work {form} {count}", drain_note=note)
        for form, (count, note) in forms.items()
    ]


def _ours(form: str, engine: str, work: str = "", **more: Any) -> Contestant:
    left = (f"HGET {build_key(PROFILE, 'backlog')} jobs:{PROJECT}",)
    return Contestant(f"shampoo {form}", "", work, "{bin}/python ours.py produce", engine, left=left, bulk=True, **more)


def _peer(name: str, env: str, work: str, side: str, note: str = "", **more: Any) -> Contestant:
    runs = "node" if side.endswith(".js") else "{bin}/python"
    return Contestant(name, env, work, f"{runs} {side} produce", "redis", note, **more)


BARE = _peer(
    "(bare list)",
    "",
    "{bin}/python bare.py work",
    "bare.py",
    "LPUSH and BLPOP of redis-py: a mark, not a queue",
    drain="{bin}/python bare.py work",
    drain_note="a job is gone once popped",
    left=("LLEN bare",),
    bulk=True,
)
_CELERY = "{bin}/celery -q -A with_celery worker -P solo --without-gossip --without-mingle --without-heartbeat -l ERROR"
PEERS = [
    _peer(
        "huey",
        "huey",
        "{bin}/huey_consumer with_huey.huey -q -w 2",
        "with_huey.py",
        "2 threads",
        drain="{bin}/huey_consumer with_huey.huey -q -w 2",
        drain_note="2 threads; a job is gone once popped",
        left=("LLEN huey.redis.bench",),
    ),
    _peer(
        "taskiq",
        "taskiq",
        "{bin}/taskiq worker with_taskiq:broker --workers 1 --log-level WARNING",
        "with_taskiq.py",
        "stream broker",
        drain="{bin}/taskiq worker with_taskiq:broker --workers 1 --log-level WARNING"
        " --max-async-tasks 1000 --max-prefetch 100 --no-parse",
        drain_note="stream broker, 1000 at a time; messages stay",
        left=("XINFO GROUPS taskiq",),
    ),
    _peer(
        "bullmq-py",
        "bullmq",
        "{bin}/python with_bullmq.py work 1",
        "with_bullmq.py",
        drain="{bin}/python with_bullmq.py work 2",
        drain_note="concurrency 2",
        left=("LLEN bull:bench:wait", "LLEN bull:bench:active"),
        bulk=True,
    ),
    _peer(
        "bullmq-node",
        "node",
        "node with_bullmq.js work 1",
        "with_bullmq.js",
        drain="node with_bullmq.js work 200",
        drain_note="concurrency 200",
        left=("LLEN bull:bench:wait", "LLEN bull:bench:active"),
        bulk=True,
    ),
    _peer(
        "rq",
        "rq",
        "{bin}/rq worker -q -w rq.worker.SimpleWorker -u {url} bench",
        "with_rq.py",
        "SimpleWorker, which does not fork",
        drain="{bin}/rq worker -q -w rq.worker.SimpleWorker -u {url} bench",
        drain_note="SimpleWorker, which does not fork",
        left=("LLEN rq:queue:bench", "ZCARD rq:wip:bench"),
        bulk=True,
    ),
    _peer(
        "dramatiq",
        "dramatiq",
        "{bin}/dramatiq with_dramatiq -p 1 -t 8 --skip-logging",
        "with_dramatiq.py",
        drain="env dramatiq_queue_prefetch=1000 {bin}/dramatiq with_dramatiq -p 1 -t 1 --skip-logging",
        drain_note="1 thread, prefetch 1000",
        left=("HLEN dramatiq:default.msgs",),
    ),
    _peer(
        "celery",
        "celery",
        f"{_CELERY} --prefetch-multiplier 1",
        "with_celery.py",
        "solo pool",
        drain=f"{_CELERY} --prefetch-multiplier 100",
        drain_note="solo pool, prefetch 100",
        left=("LLEN celery", "HLEN unacked"),
    ),
    _peer("arq", "arq", "{bin}/python with_arq.py work 0.5 10", "with_arq.py", "looks every 0.5 s, as installed"),
    _peer(
        "arq 1 ms",
        "arq",
        "{bin}/python with_arq.py work 0.001 10",
        "with_arq.py",
        "looks every millisecond",
        drain="{bin}/python with_arq.py work 0.001 100",
        drain_note="looks every millisecond, 100 jobs at a time",
        left=("ZCARD arq:queue",),
    ),
    _peer(
        "saq",
        "saq",
        "{bin}/saq with_saq.settings",
        "with_saq.py",
        drain="{bin}/saq with_saq.draining",
        drain_note="concurrency 20",
        left=("ZCARD saq:default:incomplete",),
    ),
]


def choose(names: str | None, environments: Environments, install: bool) -> tuple[list[Contestant], dict[str, str]]:
    """Give the peers that can take part, and those left out with the reason; ``names`` as a command line has them.

    Raises ValueError for a name that no peer has.
    """
    known = {peer.name: peer for peer in PEERS}
    wanted = list(known) if names is None else [name for name in names.split(",") if name]
    if unknown := sorted(set(wanted) - set(known)):
        raise ValueError(f"no peer is called {', '.join(unknown)}; there are {', '.join(known)}")
    chosen, left_out = [], {}
    for name in wanted:
        peer = known[name]
        if not environments.ready(peer.env) and install:
            print(f"installing {peer.env}", file=sys.stderr, flush=True)
            try:
                environments.make(peer.env)
            except RuntimeError as error:
                left_out[name] = f"its installation failed: {error}"
                continue
        if environments.ready(peer.env):
            chosen.append(peer)
        else:
            left_out[name] = "it is not installed; a full run does that"
    return chosen, left_out
