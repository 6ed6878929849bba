"""The outbox's tables. They are internal: `manage.py shampoo_outbox` lists and discards the rows."""

from django.db import models


class OutboxRow(models.Model):
    """A job that was enqueued in a transaction, and is not known to be in the queue yet.

    A job has one row in each database that had an open transaction. The times come from the database's clock.
    """

    id = models.BigAutoField(primary_key=True)
    job_id = models.UUIDField(db_index=True)
    task = models.TextField()
    job = models.TextField()  # a `PendingJob`, as text because PostgreSQL's JSON type rejects some strings
    # Where the job goes. The profile is empty if a token decides it, and the server could not be asked.
    backend = models.CharField(max_length=255)
    profile = models.CharField(max_length=255)
    project = models.CharField(max_length=255)
    queue_id = models.CharField(max_length=36, db_default="")  # empty if the server could not be asked
    writer = models.CharField(max_length=36, db_default="")  # a random ID of the process that wrote the row
    batch_id = models.CharField(max_length=36, db_default="")
    waits_for = models.CharField(max_length=16, db_default="")
    # The alias through which the row was written. It keeps a replica, or a second alias, from showing the row again.
    database = models.CharField(max_length=255)
    databases = models.JSONField()  # the aliases of all the databases that must commit
    created_at = models.DateTimeField()
    locked_until = models.DateTimeField()  # set by a sender, for its attempt and for the pause after a rejection
    locked_by = models.CharField(max_length=36, db_default="")  # a random ID of the latest attempt
    attempts = models.PositiveIntegerField(default=0)
    error = models.TextField(default="")  # why the job was last rejected

    class Meta:
        db_table = "shampoo_outbox"
        default_permissions = ()
        indexes = (
            models.Index(fields=["batch_id"], name="shampoo_outbox_batch"),
            models.Index(fields=["waits_for"], name="shampoo_outbox_waits"),
        )


class OutboxQueue(models.Model):
    """The queue to which the rows of a backend and profile belong."""

    pk = models.CompositePrimaryKey("backend", "profile")
    backend = models.CharField(max_length=255)
    profile = models.CharField(max_length=255)
    queue_id = models.CharField(max_length=36)

    class Meta:
        db_table = "shampoo_outbox_queue"
        default_permissions = ()
