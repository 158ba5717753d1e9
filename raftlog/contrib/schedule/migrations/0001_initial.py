"""This migration makes the tables of scheduled jobs. ../models.py explains the columns."""

from django.db import migrations, models


class Migration(migrations.Migration):
    initial = True

    dependencies = [("raftlog_queue", "0001_initial")]

    operations = [
        migrations.CreateModel(
            name="JobState",
            fields=[
                ("name", models.CharField(max_length=200, primary_key=True, serialize=False)),
                ("last_due", models.DateTimeField()),
            ],
            options={
                "verbose_name": "job",
                "ordering": ["name"],
            },
        ),
        migrations.CreateModel(
            name="Run",
            fields=[
                ("index", models.BigIntegerField(primary_key=True, serialize=False)),
                ("job", models.CharField(max_length=200)),
                ("due", models.DateTimeField()),
                ("fired_at", models.DateTimeField()),
                ("node", models.CharField(max_length=64)),
                ("task", models.CharField(blank=True, max_length=32)),
                ("error", models.TextField(blank=True)),
            ],
            options={
                "ordering": ["-due"],
                "constraints": [models.UniqueConstraint(fields=("job", "due"), name="raftlog_schedule_once")],
            },
        ),
    ]
