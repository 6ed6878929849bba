"""Tie each row to its queue, and let it wait for other rows."""

from typing import Any

from django.db import migrations, models

from shampoo_queue.outbox.table import encode_name


def escape_names(apps: Any, schema_editor: Any) -> None:
    """Write the backend and the project of each waiting row in ASCII, as senders now look for them."""
    rows = apps.get_model("shampoo", "OutboxRow").objects.using(schema_editor.connection.alias)
    for row_id, backend, project in rows.values_list("id", "backend", "project").iterator():
        if not (backend + project).isascii():
            rows.filter(id=row_id).update(backend=encode_name(backend), project=encode_name(project))


class Migration(migrations.Migration):
    dependencies = (("shampoo", "0001_initial"),)

    operations = (
        migrations.CreateModel(
            name="OutboxQueue",
            fields=[
                ("pk", models.CompositePrimaryKey("backend", "profile", primary_key=True, serialize=False)),
                ("backend", models.CharField(max_length=255)),
                ("profile", models.CharField(max_length=255)),
                ("queue_id", models.CharField(max_length=36)),
            ],
            options={"db_table": "shampoo_outbox_queue", "default_permissions": ()},
        ),
        migrations.AddField("outboxrow", "queue_id", models.CharField(max_length=36, db_default="")),
        migrations.AddField("outboxrow", "writer", models.CharField(max_length=36, db_default="")),
        migrations.AddField("outboxrow", "batch_id", models.CharField(max_length=36, db_default="")),
        migrations.AddField("outboxrow", "waits_for", models.CharField(max_length=16, db_default="")),
        migrations.AddField("outboxrow", "locked_by", models.CharField(max_length=36, db_default="")),
        migrations.AddIndex("outboxrow", models.Index(fields=["batch_id"], name="shampoo_outbox_batch")),
        migrations.AddIndex("outboxrow", models.Index(fields=["waits_for"], name="shampoo_outbox_waits")),
        migrations.RunPython(escape_names, migrations.RunPython.noop, hints={"model_name": "outboxrow"}),
    )
