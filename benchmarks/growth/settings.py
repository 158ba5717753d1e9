"""One host in the working directory, whose node runs in the measured process."""

SECRET_KEY = "a key for a benchmark, which protects nothing at all"
INSTALLED_APPS = ["raftlog", "raftlog.contrib.locks", "benchmarks.growth"]
DATABASES = {"default": {"ENGINE": "raftlog.backends.sqlite3", "NAME": "db.sqlite3"}}
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
RAFTLOG = {"DATA_DIR": "raft", "PROPOSAL_TIMEOUT": 120}
