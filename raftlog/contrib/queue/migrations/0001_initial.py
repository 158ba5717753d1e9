"""This migration makes the table of the task queue. ../models.py explains the columns."""

from django.db import migrations, models


class Migration(migrations.Migration):
    initial = True

    dependencies = []

    operations = [
        migrations.CreateModel(
            name="QueuedTask",
            fields=[
                ("id", models.UUIDField(editable=False, primary_key=True, serialize=False)),
                ("name", models.CharField(max_length=200)),
                ("backend", models.CharField(blank=True, max_length=64)),
                ("queue", models.CharField(default="default", max_length=64)),
                ("priority", models.SmallIntegerField(default=0)),
                ("arguments", models.JSONField()),
                (
                    "state",
                    models.CharField(
                        choices=[
                            ("READY", "ready"),
                            ("RUNNING", "running"),
                            ("SUCCESSFUL", "successful"),
                            ("FAILED", "failed"),
                        ],
                        default="READY",
                        max_length=10,
                    ),
                ),
                ("run_after", models.DateTimeField()),
                ("max_attempts", models.PositiveSmallIntegerField(default=1)),
                ("backoff", models.FloatField(default=0)),
                ("visibility", models.FloatField(default=60)),
                ("keep", models.FloatField(default=0)),
                ("transactional", models.BooleanField(default=False)),
                ("enqueued_at", models.DateTimeField()),
                ("started_at", models.DateTimeField(blank=True, null=True)),
                ("last_attempted_at", models.DateTimeField(blank=True, null=True)),
                ("finished_at", models.DateTimeField(blank=True, null=True)),
                ("attempts", models.PositiveSmallIntegerField(default=0)),
                ("claim", models.BigIntegerField(default=0)),
                ("worker", models.CharField(blank=True, max_length=200)),
                ("claimed_until", models.DateTimeField(blank=True, null=True)),
                ("result", models.JSONField(blank=True, null=True)),
                ("errors", models.JSONField(blank=True, default=list)),
                ("keep_until", models.DateTimeField(blank=True, null=True)),
            ],
            options={
                "verbose_name": "task",
                "indexes": [
                    models.Index(
                        fields=["state", "queue", "-priority", "run_after", "id"], name="raftlog_queue_next_in_queue"
                    ),
                    models.Index(fields=["state", "-priority", "run_after", "id"], name="raftlog_queue_next"),
                    models.Index(
                        condition=models.Q(("claimed_until__isnull", False)),
                        fields=["claimed_until"],
                        name="raftlog_queue_claimed",
                    ),
                    models.Index(
                        condition=models.Q(("keep_until__isnull", False)),
                        fields=["keep_until"],
                        name="raftlog_queue_finished",
                    ),
                ],
            },
        ),
    ]
