"""Creates the tables for locks. See ../models.py for the columns."""

from django.db import migrations, models


class Migration(migrations.Migration):
    initial = True

    dependencies = []

    operations = [
        migrations.CreateModel(
            name="Claim",
            fields=[
                ("ticket", models.BigIntegerField(primary_key=True, serialize=False)),
                ("token", models.BigIntegerField(null=True)),
                ("name", models.CharField(db_index=True, max_length=200)),
                ("owner", models.CharField(max_length=100, unique=True)),
                ("label", models.CharField(max_length=200)),
                ("ttl", models.BigIntegerField()),
                ("queue_ttl", models.BigIntegerField()),
                ("expires_at", models.BigIntegerField(db_index=True)),
                ("renewed", models.BigIntegerField()),
                ("since", models.DateTimeField()),
            ],
            options={
                "abstract": False,
            },
        ),
        migrations.CreateModel(
            name="LockClock",
            fields=[
                ("id", models.BigAutoField(auto_created=True, primary_key=True, serialize=False, verbose_name="ID")),
                ("term", models.BigIntegerField()),
                ("log_time", models.BigIntegerField()),
                ("elapsed", models.BigIntegerField(default=0)),
                ("counter", models.BigIntegerField(default=0)),
            ],
            options={
                "abstract": False,
            },
        ),
        migrations.CreateModel(
            name="NewestToken",
            fields=[
                ("resource", models.CharField(max_length=200, primary_key=True, serialize=False)),
                ("token", models.BigIntegerField()),
            ],
            options={
                "abstract": False,
            },
        ),
        migrations.CreateModel(
            name="Done",
            fields=[
                ("number", models.BigIntegerField(primary_key=True, serialize=False)),
                ("name", models.CharField(max_length=200)),
                ("key", models.CharField(max_length=200)),
                ("at", models.DateTimeField()),
            ],
            options={
                "constraints": [models.UniqueConstraint(fields=("name", "key"), name="raftlog_locks_done_once")],
            },
        ),
    ]
