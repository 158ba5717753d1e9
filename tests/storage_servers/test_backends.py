"""BackupStorage on the real backends of django-storages, without a node."""

import io
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from raftlog.conf import load_settings
from raftlog.contrib.backups.errors import BackupError, DamagedFile
from raftlog.contrib.backups.storage import BackupStorage
from tests import services
from tests.storage_servers.servers import PASSWORD, S3, SFTP, Azure

pytestmark = pytest.mark.long("storages")


@pytest.fixture
def server(request, settings, tmp_path):
    with request.param(tmp_path) as server:
        settings.STORAGES = {"backups": server.definition(server.port)}
        yield server


def connect(**options):
    return closing(BackupStorage(load_settings(options), "backups"))


@pytest.mark.parametrize("server", [S3, SFTP, Azure], indirect=True)
def test_several_hosts_create_a_directory_at_once(server):
    names = ["a", "b", "c", "d"]
    connected = threading.Barrier(len(names), timeout=60)

    def save(name):
        with connect() as storage:
            assert storage.listdir("shop/1/archive") == ([], [])
            connected.wait()
            storage.save(f"shop/1/archive/{name}", io.BytesIO(b"rows"))

    with ThreadPoolExecutor(len(names)) as pool:
        list(pool.map(save, names))
    with connect() as storage:
        assert storage.listdir("shop") == (["1"], [])
        assert storage.listdir("shop/1/archive") == ([], names)
        storage.delete("shop/1/archive/missing")
        with pytest.raises(DamagedFile):
            storage.read("shop/1/archive/missing")


@pytest.mark.parametrize("server", [SFTP], indirect=True)
def test_a_server_that_dies_during_a_download_is_an_outage_and_is_used_again(server, tmp_path):
    content = bytes(4 << 20)
    with connect() as storage:
        storage.save("shop/copy", io.BytesIO(content))
        with pytest.raises(BackupError, match="reachable"):
            storage.fetch("shop/copy", tmp_path / "copy", lambda done, total: server.kill())
        server.start()
        assert storage.read("shop/copy") == content


def test_the_password_of_an_ftp_server_that_is_down_is_not_shown(settings):
    settings.FTP_STORAGE_LOCATION = f"ftp://shop:{PASSWORD}@127.0.0.1:1/"
    settings.STORAGES = {"backups": {"BACKEND": "storages.backends.ftp.FTPStorage"}}
    with connect() as storage, pytest.raises(BackupError, match="Connection refused") as raised:
        storage.listdir("shop")
    assert PASSWORD not in str(raised.value)


@pytest.mark.parametrize("server", [S3], indirect=True)
def test_an_inherited_public_acl_is_refused(server, settings):
    settings.AWS_DEFAULT_ACL = "public-read"
    with connect() as storage, pytest.raises(BackupError, match="AWS_DEFAULT_ACL"):
        storage.save("shop/copy", io.BytesIO(b"rows"))


@pytest.mark.parametrize("server", [S3], indirect=True)
def test_the_age_program_opens_a_stored_file(server, tmp_path):
    key_file, content = tmp_path / "key.txt", b"rows" * (1 << 20)
    subprocess.run([services.program("age-keygen"), "-o", key_file], check=True)
    with connect(BACKUP_ENCRYPTION_KEYS=key_file.read_text().splitlines()[-1:]) as storage:
        storage.save("shop/copy", io.BytesIO(content))
    stored = server.directory / "data/backups/shop/copy"
    assert subprocess.check_output([services.program("age"), "-d", "-i", key_file, stored]) == content
