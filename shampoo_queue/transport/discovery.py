"""Find the primary under Sentinel or in a cluster, and find it again after a failover."""

import math
import threading
from collections import Counter
from typing import Any, NamedTuple

import redis
from redis.crc import key_slot
from redis.exceptions import AuthenticationError, ClusterDownError, MovedError, RedisError, ResponseError

from shampoo_queue.storage import keys
from shampoo_queue.storage.codec import decode_hash
from shampoo_queue.transport.retry import is_host_mismatch
from shampoo_queue.transport.route import Node, Route, WrongDeploymentError, start_thread
from shampoo_queue.transport.seeds import SeedClient
from shampoo_queue.transport.urls import Address
from shampoo_queue.util.clock import now

# The least time between two searches for the primary. Once a primary is known, this is also the longest that a search
# waits for more nodes to reply.
SEARCH_SECONDS = 0.25
MAX_QUERIES = 16  # the most nodes that one search asks; the next search starts with the nodes that were left out
REPORT_SECONDS = 2.0  # how long a node's report of the primary's address counts when we choose the primary
FAILURE_SECONDS = 2.0  # how long a node counts as not working after it has failed an attempt

_GLOBAL_SLOT = key_slot(keys.prefix(keys.GLOBAL_PROFILE).encode())


class _Report(NamedTuple):
    """One node's view of where the primary is."""

    node: Address
    global_node: Address
    epoch: int  # higher after each failover, or 0 if unknown
    received_at: float


class _SearchingRoute(Route):
    """A route that finds the primary by asking the seeds, which are sentinels or cluster nodes.

    The seeds are asked in parallel, so a silent one does not hold up the others.

    Threads share the state without a lock, because a forked child could inherit a lock that is held.
    A race only costs an extra query.
    """

    located = False
    _seeds_name = "nodes"  # for error messages

    def __init__(
        self, library: Any, url: str, seeds: list[Address], options: dict[str, Any], client: SeedClient
    ) -> None:
        self._client = client
        self._asked_at = dict.fromkeys(seeds, -math.inf)
        self._queries: dict[Address, threading.Thread] = {}
        self._reports: dict[Address, _Report] = {}
        self._errors: dict[Address, Exception] = {}
        self._latest: list[Address] = []  # the seeds of the latest search
        self._searched_at = -math.inf
        self._suspect: Node = None  # the node on which an attempt last failed
        self._failed_at: dict[Node, float] = {}  # see `record_failure`
        self._epoch = 0  # the epoch of the chosen primary
        super().__init__(library, url, options)

    def may_fail_over(self) -> bool:
        return self.located or any(isinstance(error, redis.TimeoutError | ClusterDownError) for error in self._causes())

    def search(self) -> None:
        if now() < self._searched_at + SEARCH_SECONDS:
            return
        self._searched_at = now()
        asked_at = self._asked_at.copy()
        self._latest = [seed for seed in sorted(asked_at, key=asked_at.__getitem__) if not self._is_pending(seed)]
        del self._latest[MAX_QUERIES:]
        for seed in self._latest:
            self._asked_at[seed] = self._searched_at
            self._queries[seed] = start_thread(self._query, seed)

    def before_connecting(self) -> None:
        if not self.located:
            self.search()

    def is_searching(self) -> bool:
        if not self.located:
            asked_at = self._asked_at.copy()
            return any(self._is_pending(seed) or asked_at[seed] == -math.inf for seed in asked_at)
        pending = sum(map(self._is_pending, self._latest))
        return pending > 0 and 2 * pending >= len(self._latest) and now() < self._searched_at + SEARCH_SECONDS

    def search_error(self) -> Exception:
        return min(self._causes(), key=_rank_error)

    def end_search(self) -> None:
        self._client.disconnect()

    def close(self) -> None:
        self.end_search()

    def record_failure(self, node: Node) -> None:
        self._failed_at[node] = now()
        self._choose()

    def recover(self, error: Exception) -> None:
        self._suspect = self.node
        self._choose()
        self.search()

    def _ask(self, seed: Address) -> _Report:
        """Return a seed's report, or raise why it has none."""
        raise NotImplementedError

    def _describe_target(self) -> str:
        if not self.node:
            return f"the {self._seeds_name} of {self.name}"
        host, port = self.node
        return f"the primary {host}:{port} of {self.name}"

    def _causes(self) -> list[Exception]:
        return [self._errors.get(seed, redis.TimeoutError("no reply")) for seed in self._asked_at.copy()]

    def _is_pending(self, seed: Address) -> bool:
        return seed in self._queries and self._queries[seed].is_alive()

    def _query(self, seed: Address) -> None:
        try:
            self._reports[seed] = self._ask(seed)
        except (RedisError, OSError) as error:
            self._errors[seed] = error
            self._reports.pop(seed, None)
        except Exception:
            self._errors[seed] = redis.ConnectionError("unexpected reply")
        else:
            self._choose()

    def _choose(self) -> None:
        """Choose the primary from the recent reports: by the highest epoch, and then by the most votes.

        Reports can disagree, because a node that is cut off still names the old primary.
        """
        latest = [self._reports.get(seed) for seed in self._asked_at.copy()]
        reports = [report for report in latest if report and now() < report.received_at + REPORT_SECONDS]
        if not reports:
            return
        votes = Counter(report.node for report in reports)
        best = max(reports, key=lambda report: (report.epoch, votes[report.node], report.node != self._suspect))
        # Do not leave a working primary for one of a lower epoch: an outdated sentinel may just have replied first.
        # Follow a majority all the same, because sentinels that were rebuilt start again at epoch 0.
        is_working = now() > self._failed_at.get(self.node, -math.inf) + FAILURE_SECONDS
        has_majority = 2 * votes[best.node] > len(latest)
        if best.epoch < self._epoch and is_working and not has_majority:
            return
        self._epoch = best.epoch
        global_votes = Counter(report.global_node for report in reports if report.node == best.node)
        self.node = best.node
        self.global_node = global_votes.most_common(1)[0][0]
        self.located = True


def _rank_error(error: Exception) -> int:
    """Return a sort key that puts the most informative error of a seed first.

    `WrongDeploymentError` comes last, because the URL may be right about the other seeds.
    """
    if isinstance(error, ClusterDownError):
        return 0
    if isinstance(error, AuthenticationError | ResponseError) or is_host_mismatch(error):
        return 1
    return 3 if isinstance(error, WrongDeploymentError) else 2


class SentinelRoute(_SearchingRoute):
    """The primary of a Sentinel service."""

    _seeds_name = "sentinels"

    def __init__(
        self,
        library: Any,
        url: str,
        seeds: list[Address],
        options: dict[str, Any],
        service: str,
        sentinel_options: dict[str, Any],
    ) -> None:
        self._service = service
        # Also try without credentials, because often only the primary has a password.
        super().__init__(library, url, seeds, options, SeedClient(sentinel_options, tries_anonymous=True))

    def before_connecting(self) -> None:
        # Ask the sentinels even if the primary is known. After a failover, the old primary accepts writes until it is
        # demoted, and then discards them.
        self.search()

    def _ask(self, seed: Address) -> _Report:
        # MASTER provides the epoch. The address comes from GET-MASTER-ADDR-BY-NAME, because during a failover only that
        # command names the new primary.
        commands = [("SENTINEL", name, self._service) for name in ("MASTER", "GET-MASTER-ADDR-BY-NAME")]
        state, (host, port) = self._client.send(seed, *commands)
        node = (host.decode(), int(port))
        return _Report(node, node, int(decode_hash(state)["config-epoch"]), now())


class ClusterRoute(_SearchingRoute):
    """The cluster node that owns the profile's slot.

    MOVED is followed. ASK never is: during a key-by-key migration, a script would see half a profile.
    """

    in_cluster = True

    def __init__(self, library: Any, url: str, seeds: list[Address], options: dict[str, Any], profile: str) -> None:
        self._slot = key_slot(keys.prefix(profile).encode())
        super().__init__(library, url, seeds, options, SeedClient(options))

    def before_connecting(self) -> None:
        # Close a connection that a search has kept to the primary. At `maxclients`, it would lock out the new one.
        if self.node:
            self._client.disconnect_from(self.node)
        super().before_connecting()

    def recover(self, error: Exception) -> None:
        if isinstance(error, MovedError) and self.node:
            self._reports.clear()
            owner = (error.host or self.node[0], error.port)
            if error.slot_id == self._slot:
                self.node = owner
            if error.slot_id == _GLOBAL_SLOT:
                self.global_node = owner
        elif isinstance(error, ClusterDownError) or not isinstance(error, ResponseError):
            super().recover(error)

    def _ask(self, seed: Address) -> _Report:
        (ranges,) = self._client.send(seed, ("CLUSTER", "SLOTS"))
        owners: dict[int, Address] = {}
        for first, last, *nodes in ranges:
            addresses = [((host or b"").decode() or seed[0], port) for host, port, *_ in nodes]
            for address in addresses:
                self._asked_at.setdefault(address, -math.inf)
            owners |= {slot: addresses[0] for slot in (self._slot, _GLOBAL_SLOT) if first <= slot <= last}
        if self._slot not in owners:
            raise ClusterDownError(f"no node owns slot {self._slot} of this profile")
        return _Report(owners[self._slot], owners.get(_GLOBAL_SLOT, seed), 0, now())
