"""Django database backends that capture the rows a transaction changes and replicate them through the log."""

from typing import Final

# Stock ENGINE -> its raftlog equivalent.
ENGINES: Final = {
    "django.db.backends.sqlite3": "raftlog.backends.sqlite3",
    "django.db.backends.postgresql": "raftlog.backends.postgresql",
    "django.contrib.gis.db.backends.postgis": "raftlog.backends.postgis",
    "django.contrib.gis.db.backends.spatialite": "raftlog.backends.spatialite",
}
SERVICE_UNAVAILABLE: Final = "raftlog.middleware.ServiceUnavailableMiddleware"
RETRY_CONFLICTS: Final = "raftlog.middleware.RetryConflictsMiddleware"
