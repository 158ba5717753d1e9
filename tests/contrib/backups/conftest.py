"""Fixtures of the tests of backups."""

import pytest

from raftlog.apply.metadata.former_clusters import Origin
from raftlog.conf import load_settings
from raftlog.contrib.backups import archiver, newest, old_cluster
from raftlog.contrib.backups.storage import BackupStorage
from raftlog.contrib.backups.store import BackupStore
from raftlog.exceptions.proposals import NodeUnavailable
from tests.contrib.backups.fakes import CLUSTER_ID
from tests.operations.recovery.conftest import replicated

__all__ = ["replicated"]


@pytest.fixture(autouse=True)
def answers(monkeypatch):
    """The status or error that a restore gets from each address. The addresses in these backups are made up."""
    by_address = {}

    def fetch_status(settings, address, timeout):
        answer = by_address.get(address, ConnectionRefusedError())
        if isinstance(answer, Exception):
            raise NodeUnavailable("cannot connect") from answer
        return answer

    monkeypatch.setattr(old_cluster, "fetch_status", fetch_status)
    return by_address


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
