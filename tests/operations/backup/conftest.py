"""The same database as in tests of apply, on both of raftlog's backends."""

import pytest

from raftlog.apply.metadata.former_clusters import Origin
from raftlog.client.node_log import use_log
from raftlog.client.transaction_log import InlineLog
from raftlog.conf import load_settings
from raftlog.operations.backup import archiver, newest
from raftlog.operations.backup.storage import BackupStorage
from raftlog.operations.backup.store import BackupStore
from tests.apply.conftest import default_database, make_tables, migrated_sqlite
from tests.backends import postgresql
from tests.marks import LONG_POSTGRESQL
from tests.operations.backup.fakes import CLUSTER_ID


@pytest.fixture(params=["sqlite", LONG_POSTGRESQL])
def replicated(request, tmp_path, django_db_blocker):
    """A default database with raftlog's ENGINE and the warehouse's tables. Yields the vendor."""
    use_log("default", InlineLog())
    with django_db_blocker.unblock():
        if request.param == "sqlite":
            with migrated_sqlite(tmp_path):
                yield request.param
        else:
            with default_database(postgresql.settings(0)):
                make_tables()
                yield request.param


@pytest.fixture
def shop(settings, tmp_path, monkeypatch):
    """The settings of a cluster that was founded empty, and that archives to a directory."""
    location = {"BACKEND": "django.core.files.storage.FileSystemStorage", "OPTIONS": {"location": tmp_path / "store"}}
    settings.STORAGES = {"backups": location}
    settings.RAFTLOG = {"CLUSTER": "shop", "DATA_DIR": tmp_path, "BACKUP_STORAGE": "backups", "ARCHIVE_INTERVAL": 60}
    for module in (archiver, newest):
        monkeypatch.setattr(module, "database_origin", lambda settings, cluster_id: Origin.empty(cluster_id))
    return load_settings()


@pytest.fixture
def store(shop):
    return BackupStore(BackupStorage(shop, "backups"), "shop", CLUSTER_ID)
