"""The error for a call that cannot follow its transaction."""

from shampoo_queue.contract.errors import InvalidArgument


class TransactionIsOpen(InvalidArgument):
    """A call was refused because a rollback would not undo it. If this leaves a handler, the job is not retried."""
