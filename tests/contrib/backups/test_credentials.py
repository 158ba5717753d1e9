"""No error of a storage repeats its credentials."""

import pytest
from django.core.files.storage import Storage

from raftlog.contrib.backups.errors import BackupError
from tests.contrib.backups.storage_backends import backup_storage


class Unreachable(Storage):
    secret_key = "sesame-of-the-class"

    def __init__(self, message, connects_at_once=False, **options):
        self.message = message
        if connects_at_once:
            self.listdir("")

    def listdir(self, path):
        raise OSError(f"cannot reach {self.message}") from ValueError(f"rejected: {self.message}")


def test_an_error_of_the_backup_storage_is_reported_without_the_credentials_in_its_url(settings):
    storage = backup_storage(settings, Unreachable, message="https://ann:sesame@store.example/backups?sig=sesame&v=1")
    with pytest.raises(BackupError, match=r"store\.example/backups") as raised:
        storage.listdir("shop")
    assert "sesame" not in str(raised.value)


@pytest.mark.parametrize(
    ("options", "quoted"),
    [
        ({"location": "ftp://ann:sesame@host:21/"}, "sesame"),
        ({"location": "ftp://ann:sesame@host:21/", "connects_at_once": True}, "sesame"),
        ({"location": "ftp://ann:a/b@sesame@host:21/"}, "a/b@sesame"),
        ({"location": "ftp://ann:open%20sesame@host:21/"}, "open sesame"),
        ({"params": {"password": "open\\sesame"}}, "open\\sesame"),
        ({"connection_string": "AccountName=ann;AccountKey=sesame=="}, "sesame=="),
        ({}, "sesame-of-the-class"),
        ({}, "sesame-of-a-setting"),
        ({}, "sesame-of-a-variable"),
    ],
)
def test_a_credential_of_the_backup_storage_is_removed_in_any_form(settings, monkeypatch, options, quoted):
    settings.FTP_STORAGE_LOCATION = "ftp://ann:sesame-of-a-setting@host:21/"
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "sesame-of-a-variable")
    with pytest.raises(BackupError, match="cannot reach") as raised:
        backup_storage(settings, Unreachable, message=f"host with {quoted!r}", **options).listdir("shop")
    assert "sesame" not in str(raised.value)
    assert (raised.value.__cause__, raised.value.__context__) == (None, None)
