"""The outbox table. It is internal: `manage.py shampoo_outbox` lists and discards its rows."""

from django.db import models


class OutboxRow(models.Model):
    """A task that was enqueued in a transaction, and is not known to be in the queue yet.

    A task has one row in each database that had an open transaction. The times come from the database's clock.
    """

    id = models.BigAutoField(primary_key=True)
    job_id = models.UUIDField(db_index=True)
    task = models.TextField()
    job = models.TextField()  # a `PendingJob`, as text because PostgreSQL's JSON type rejects some strings
    # Where the task goes. The profile is empty if a token decides it, and the server could not be asked.
    backend = models.CharField(max_length=255)
    profile = models.CharField(max_length=255)
    project = models.CharField(max_length=255)
    # The alias through which the row was written. It keeps a replica, or a second alias, from showing the row again.
    database = models.CharField(max_length=255)
    databases = models.JSONField()  # the aliases of all the databases that must commit
    created_at = models.DateTimeField()
    locked_until = models.DateTimeField()  # set by a sender, for its attempt and for the pause after a rejection
    attempts = models.PositiveIntegerField(default=0)
    error = models.TextField(default="")  # why the task was last rejected

    class Meta:
        db_table = "shampoo_outbox"
        default_permissions = ()
