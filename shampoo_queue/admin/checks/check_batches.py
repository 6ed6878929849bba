"""Compare each batch's total and status with its sets of jobs."""

from shampoo_queue.admin.checks.reads import key
from shampoo_queue.admin.checks.scan import IndexCheck, Scanner


def check_counts(scanner: Scanner) -> bool:
    """Check a page of batches.

    This stage must follow that of the indexes. Otherwise a repair could end a batch whose lost entries for pending jobs
    are yet to be restored.
    """
    state = scanner.state
    if not state.member_cursors:
        state.member_cursors = {key("batches", "all", "*"): "0"}
    scanner.check_indexes(IndexCheck(("batch_counts", batch_id)) for _, batch_id in scanner.next_members())
    return bool(state.member_cursors)
