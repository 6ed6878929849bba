"""Search for a sequential order of the calls on one job or lane that explains all their results.

The order must respect real time (a call precedes any that started after it returned) and the order of events. This is
the algorithm of Wing and Gong (Testing and Verifying Concurrent Objects, 1993) with Lowe's memoization (Testing for
Linearizability, 2017). Because leases expire, the search also picks a server time for each call within its bounds.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any, NamedTuple

from tests.soak.model import UNKNOWN, Call, Job

Model = Callable[[Any, Call, int], tuple[Any, Any]]


@dataclass(frozen=True)
class Counterexample:
    """The longest valid order, the state it leads to, and why each candidate cannot come next."""

    prefix: list[Call]
    state: Any
    blocked: list[tuple[Call, str]]


class _Node(NamedTuple):
    """A search state: everything about a partial order that affects the remaining calls."""

    ordered: int  # a bit for each call already ordered
    version: int
    now: int
    state: Any


def find_counterexample(history: Iterable[Call], model: Model) -> Counterexample | None:
    """Return None if the calls are linearizable, or else how far they could be ordered."""
    calls = sorted(history, key=lambda call: call.start)
    root = _Node(0, 0, 0, None)
    parents: dict[_Node, tuple[_Node, Call]] = {}
    stack = [root]
    while stack:
        node = stack.pop()
        if node.ordered.bit_count() == len(calls):
            return None
        for call, child in _expand(calls, node, model):
            if child not in parents:
                parents[child] = (node, call)
                stack.append(child)

    node = deepest = max(parents, key=lambda node: node.ordered.bit_count(), default=root)
    prefix: list[Call] = []
    while node in parents:
        node, call = parents[node]
        prefix.insert(0, call)
    blocked = [(calls[index], _explain(calls[index], deepest, model)) for index in _find_candidates(calls, deepest)]
    return Counterexample(prefix, deepest.state, blocked)


def _expand(calls: list[Call], node: _Node, model: Model) -> list[tuple[Call, _Node]]:
    """Return the valid ways to extend an order by one call."""
    children = []
    for index in _find_candidates(calls, node):
        call = calls[index]
        for now in _choose_times(call, node):
            expected, state = model(node.state, call, now)
            if _find_mismatch(call, node, expected, state):
                continue
            child = _Node(node.ordered | 1 << index, call.version or node.version, now, state)
            if state is node.state and now == node.now:
                return [(call, child)]  # it constrains no other call, so ordering it first is always safe
            children.append((call, child))
    return children


def _find_candidates(calls: list[Call], node: _Node) -> list[int]:
    """Return the indexes of the unordered calls that started before any other unordered call returned."""
    first = (~node.ordered & (node.ordered + 1)).bit_length() - 1  # the lowest unset bit
    candidates, earliest_end = [first], calls[first].end
    for index in range(first + 1, len(calls)):
        if calls[index].start > earliest_end:
            break
        if not node.ordered >> index & 1:
            candidates.append(index)
            earliest_end = min(earliest_end, calls[index].end)
    return candidates


def _choose_times(call: Call, node: _Node) -> tuple[int, ...]:
    """Return the server times worth trying: the earliest possible one, and the lease's expiry."""
    earliest = max(node.now, call.earliest_ms)
    if earliest > call.latest_ms:
        return ()
    if isinstance(node.state, Job) and earliest < node.state.lease_until <= call.latest_ms:
        return (earliest, node.state.lease_until)
    return (earliest,)


def _find_mismatch(call: Call, node: _Node, expected: Any, state: Any) -> str:
    """Return how a call contradicts the model's result and new state, or an empty string."""
    changed = state is not node.state
    if call.result != expected and not (call.result is UNKNOWN and changed):
        return f"expected {expected}"
    if call.version and not changed:
        return "has an event but changed nothing"
    if call.version and call.version != node.version + 1:
        return f"has event {call.version}, expected event {node.version + 1}"
    if changed and not call.version and call.action != "renew":
        return "accepted without an event"
    return ""


def _explain(call: Call, node: _Node, model: Model) -> str:
    reasons = [_find_mismatch(call, node, *model(node.state, call, now)) for now in _choose_times(call, node)]
    return " or ".join(reasons) or f"the server clock was already past {call.latest_ms:.0f}"
