"""Inspect and migrate cluster slots."""

from collections.abc import Callable

from tests.support.servers import Cluster, Server


def owns_slot(node: Server, slot: int) -> bool:
    """Return whether a node considers itself the primary of a slot."""
    node_id = node.call("CLUSTER", "MYID")
    ranges = node.call("CLUSTER", "SLOTS")
    return any(first <= slot <= last and node_id in primary for first, last, primary, *_ in ranges)


def move_slot(
    cluster: Cluster, slot: int, batch_size: int = 100, between_batches: Callable[[], object] = lambda: None
) -> Server:
    """Migrate a slot to the next node key by key, as ``redis-cli --cluster reshard`` does, and return that node."""
    nodes = cluster.nodes[:3]
    index = next(n for n, node in enumerate(nodes) if owns_slot(node, slot))
    source, target = nodes[index], nodes[(index + 1) % 3]
    target_id = target.call("CLUSTER", "MYID")
    target.call("CLUSTER", "SETSLOT", slot, "IMPORTING", source.call("CLUSTER", "MYID"))
    source.call("CLUSTER", "SETSLOT", slot, "MIGRATING", target_id)
    between_batches()
    while keys := source.call("CLUSTER", "GETKEYSINSLOT", slot, batch_size):
        source.call("MIGRATE", target.host, target.port, "", 0, 5000, "KEYS", *keys)
        between_batches()
    for node in (target, source, *nodes):
        node.call("CLUSTER", "SETSLOT", slot, "NODE", target_id)
    return target
