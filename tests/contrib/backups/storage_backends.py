"""Small Django storages that stand in for remote ones. tests/storage_servers/ uses the real ones."""

import io
import posixpath

from django.core.files import File
from django.core.files.storage import Storage

from raftlog.conf import load_settings
from raftlog.contrib.backups.storage import BackupStorage


class Remote(Storage):
    """Keeps its files in the dictionary `files`, and lists them by their full names, as AzureStorage does."""

    location = ""

    def __init__(self, files, **attributes):
        self.files = files
        vars(self).update(attributes)

    def _save(self, name, content):
        self.files[name] = content.read()
        return name

    def _open(self, name, mode="rb"):
        return File(io.BytesIO(self.files[name]))

    def exists(self, name):
        return name in self.files

    def size(self, name):
        return len(self.files[name])

    def delete(self, name):
        del self.files[name]

    def listdir(self, path):
        prefix = posixpath.join(path, "")
        return [], [posixpath.join(self.location, name) for name in self.files if name.startswith(prefix)]


class Bucket(Remote):
    bucket_name = "backups"


def definition(backend, **options):
    return {"BACKEND": f"{backend.__module__}.{backend.__name__}", "OPTIONS": options}


def backup_storage(settings, backend=Remote, keys=(), **options):
    """Make `backend` the BACKUP_STORAGE in pytest-django's `settings`, and return a connection to it."""
    settings.STORAGES = {"backups": definition(backend, **options)}
    settings.RAFTLOG = {"CLUSTER": "shop", "BACKUP_STORAGE": "backups", "BACKUP_ENCRYPTION_KEYS": keys}
    return BackupStorage(load_settings(), "backups")
