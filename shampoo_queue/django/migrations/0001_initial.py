"""Create the outbox table."""

from django.db import migrations, models


class Migration(migrations.Migration):
    initial = True

    operations = (
        migrations.CreateModel(
            name="OutboxRow",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("job_id", models.UUIDField(db_index=True)),
                ("task", models.TextField()),
                ("job", models.TextField()),
                ("backend", models.CharField(max_length=255)),
                ("profile", models.CharField(max_length=255)),
                ("project", models.CharField(max_length=255)),
                ("database", models.CharField(max_length=255)),
                ("databases", models.JSONField()),
                ("created_at", models.DateTimeField()),
                ("locked_until", models.DateTimeField()),
                ("attempts", models.PositiveIntegerField(default=0)),
                ("error", models.TextField(default="")),
            ],
            options={"db_table": "shampoo_outbox", "default_permissions": ()},
        ),
    )
