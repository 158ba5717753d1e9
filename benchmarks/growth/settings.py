"""One host in the working directory, whose node runs in the measured process."""

import json
import os

SECRET_KEY = "a key for a benchmark, which protects nothing at all"
INSTALLED_APPS = ["raftlog", "raftlog.contrib.locks", "raftlog.contrib.tasks", "django_tasks_db", "benchmarks.growth"]
DATABASES = {"default": json.loads(os.environ["RAFTLOG_BENCH_DATABASE"])}
TASKS = {"default": {"BACKEND": "django_tasks_db.DatabaseBackend"}}
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
RAFTLOG = {"DATA_DIR": "raft", "PROPOSAL_TIMEOUT": 120}
