"""Makes raftlog's ordinary tables. AppliedIndex and Cluster get none from Django."""

from django.db import migrations, models


class Migration(migrations.Migration):
    initial = True

    dependencies = []

    operations = [
        migrations.CreateModel(
            "AppliedIndex",
            [
                ("id", models.SmallIntegerField(primary_key=True, serialize=False)),
                ("schema_version", models.IntegerField()),
                ("cluster_id", models.CharField(max_length=32)),
                ("applied_index", models.BigIntegerField()),
                ("applied_term", models.BigIntegerField()),
                ("log_time", models.BigIntegerField()),
                ("fingerprint", models.BinaryField()),
                ("diverged", models.TextField()),
                ("feature_version", models.IntegerField()),
            ],
            {"verbose_name_plural": "applied index", "managed": False, "base_manager_name": "no_rows"},
            managers=[("no_rows", models.Manager()), ("objects", models.Manager())],
        ),
        migrations.CreateModel(
            "IdempotencyKey",
            [
                ("id", models.CharField(max_length=32, primary_key=True, serialize=False)),
                ("scope", models.CharField(max_length=200)),
                ("key", models.CharField(max_length=200)),
                ("digest", models.BinaryField(max_length=16)),
                ("expires_at", models.BigIntegerField(db_index=True)),
                ("result", models.BinaryField()),
            ],
        ),
        migrations.CreateModel(
            "ScheduledCall",
            [
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("command", models.TextField()),
                ("key", models.CharField(max_length=200, null=True)),
                ("namespace", models.TextField(default="")),
                ("body", models.BinaryField()),
                ("run_after", models.BigIntegerField()),
                ("failed_at", models.BigIntegerField(default=0)),
                ("failure", models.BinaryField(default=b"")),
                ("failed_attempts", models.IntegerField(default=0)),
                ("due_at", models.BigIntegerField(null=True)),
            ],
            {
                "default_permissions": ("change", "delete", "view"),
                "constraints": [
                    models.UniqueConstraint(fields=["key", "command", "namespace"], name="raftlog_scheduledcall_key"),
                    models.UniqueConstraint(
                        fields=["command"],
                        condition=models.Q(due_at__isnull=False, failed_at=0),
                        name="raftlog_scheduledcall_one_waiting",
                    ),
                ],
                "indexes": [
                    models.Index(fields=["-failed_at", "run_after", "id"], name="raftlog_scheduledcall_due"),
                    models.Index(
                        fields=["-failed_at", "run_after", "id"],
                        condition=models.Q(failed_attempts__gt=0),
                        name="raftlog_scheduledcall_retried",
                    ),
                    models.Index(
                        fields=["command"], condition=models.Q(due_at__isnull=False), name="raftlog_scheduledcall_cron"
                    ),
                ],
            },
        ),
        migrations.CreateModel(
            "Schedule",
            [
                ("command", models.TextField(primary_key=True, serialize=False)),
                ("expression", models.TextField()),
                ("time_zone", models.TextField()),
                ("advanced_to", models.BigIntegerField()),
                ("next_at", models.BigIntegerField()),
                ("last_run_at", models.BigIntegerField(default=0)),
                ("last_error", models.TextField(default="")),
                ("paused_at", models.BigIntegerField(default=0)),
                ("paused_by", models.TextField(default="")),
            ],
            {"default_permissions": ("change", "delete", "view")},
        ),
        migrations.CreateModel(
            "SuspectCall",
            [
                ("digest", models.CharField(max_length=32, primary_key=True, serialize=False)),
                ("node_id", models.TextField()),
                ("term", models.BigIntegerField()),
                ("marked_at", models.BigIntegerField()),
            ],
            {"default_permissions": ()},
        ),
        migrations.CreateModel(
            "Cluster",
            [],
            {
                "verbose_name": "cluster",
                "verbose_name_plural": "cluster",
                "permissions": (
                    ("change_members", "Can add, promote, demote, replace and remove members"),
                    ("transfer_leadership", "Can transfer leadership"),
                    ("view_log", "Can view log entries"),
                    ("read_arguments", "Can read the arguments and results of commands"),
                    ("run_digest", "Can compare the rows of all nodes"),
                ),
                "default_permissions": ("view",),
                "proxy": True,
            },
            bases=("raftlog.appliedindex",),
        ),
    ]
