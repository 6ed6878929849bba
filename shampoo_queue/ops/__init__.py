"""All that operators do on a queue, beside the registry: one module for each kind of work, put together here.

============ ==============================================================
``jobs``     requeue, cancel, expire; what is stored of one job or lane
``bulk``     requeue and cancel many
``holding``  limit and pause kinds, pause the profile, drain
``settings`` what is taken in, and how long it is kept
``see``      status, lists, holders, explanations
``verify``   history against what is stored
``doctor``   indexes against entries, and back; repair; migration
``prune``    let go what is kept no longer
``export``   jobs and history as they are
============ ==============================================================
"""

from shampoo_queue.admin.doctor import DoctorOperations
from shampoo_queue.admin.export import ExportOperations
from shampoo_queue.admin.verify import VerifyOperations
from shampoo_queue.operations.bulk import BulkOperations
from shampoo_queue.operations.controls import HoldingOperations
from shampoo_queue.operations.job_controls import JobOperations
from shampoo_queue.operations.retention import PruneOperations
from shampoo_queue.operations.see import SeeOperations
from shampoo_queue.operations.settings import SettingsOperations


class OpsOperations(
    JobOperations,
    BulkOperations,
    HoldingOperations,
    SettingsOperations,
    SeeOperations,
    VerifyOperations,
    DoctorOperations,
    PruneOperations,
    ExportOperations,
):
    """Everything that ``queue.ops`` can do."""
