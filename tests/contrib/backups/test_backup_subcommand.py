"""`raft backup` makes a snapshot of the database, shows the contents of a snapshot, and finds damage in it."""

import io
import json
import shlex
import shutil
from datetime import UTC, datetime
from types import SimpleNamespace

import pytest
from django.core.management import CommandError, call_command
from pyrage.x25519 import Identity

from raftlog.conf import load_settings
from raftlog.contrib.backups.archive import Piece, save_piece
from raftlog.contrib.backups.storage import BackupStorage
from raftlog.contrib.backups.store import BackupStore
from raftlog.contrib.backups.subcommands import backup
from raftlog.contrib.backups.subcommands import restore as restore_command
from raftlog.operations.inspection.committed_log import LogPosition
from raftlog.raft.consensus.configuration import Configuration, Server
from raftlog.raft.consensus.entries import NO_OP_PAYLOAD
from raftlog.raft.consensus.log_base import LogBase
from raftlog.snapshots.signing import signing_keys
from raftlog.snapshots.space import RESERVE
from tests.apply.conftest import sqlite_database
from tests.apply.log import CLUSTER, START, apply_all, batch, opened
from tests.apply.machines import new_machine
from tests.contrib.backups.fakes import overwrite, store_backup
from tests.file_modes import mode_of, no_umask


def raft(*arguments):
    output = io.StringIO()
    call_command("raft", *arguments, stdout=output)
    return output.getvalue()


def store_of(cluster_id):
    return BackupStore(BackupStorage(load_settings(), "backups"), "raftlog", cluster_id)


def archive_one_entry():
    piece = Piece(CLUSTER, LogPosition(4, 1, START), [batch([NO_OP_PAYLOAD], 5, log_time=START + 1)])
    return save_piece(store_of(CLUSTER), piece, signing_keys(load_settings().secret_keys)[0])


@pytest.fixture
def applied(tmp_path, django_db_blocker, monkeypatch):
    """A database at entry 4. Its node answers with the log's base there."""
    configuration = Configuration(CLUSTER, {"a": Server("ws://a")}, ("a",))

    def describe(index, term):
        return LogBase(index=index, term=term, log_time=START, configuration_index=1, configuration=configuration)

    monkeypatch.setattr(backup, "describe_here", lambda settings: describe)
    with django_db_blocker.unblock(), sqlite_database(tmp_path):
        machine = new_machine("default")
        writer = opened()
        writer.add_item("screw")
        apply_all(machine, writer.payloads)
        machine.close()
        yield


def test_a_backup_says_which_databases_it_leaves_out(applied, other_database, tmp_path):
    path = str(tmp_path / "snapshot")
    assert f"Back up DATABASES[{other_database!r}] separately" in raft("backup", path)
    for arguments in ([f"{path}2"], ["--show", path], ["--verify", path]):
        assert json.loads(raft("backup", "--json", *arguments))["left_out"] == [other_database]


def test_a_backup_is_made_shown_and_verified(applied, tmp_path):
    path = tmp_path / "snapshot"
    made = raft("backup", str(path))
    assert made.startswith(f"{path}: ")
    assert "entry 4 of term 1" in made
    shown = raft("backup", "--show", str(path))
    for words in (
        "raftlog (cccc",
        "4 of term 1, log time 2023-11-14T22:13:20.000000+00:00",
        "a (as of entry 1)",
        "warehouse_item",
    ):
        assert words in shown
    assert "Verified: " in raft("backup", "--verify", str(path))
    answer = json.loads(raft("backup", "--show", "--json", str(path)))
    assert (answer["index"], answer["tables"]["warehouse_item"]) == (4, 1)
    with pytest.raises(CommandError, match="already exists"):
        raft("backup", str(path))


def test_a_damaged_backup_is_refused_by_its_chunk(applied, tmp_path):
    path = tmp_path / "snapshot"
    raft("backup", str(path))
    content = bytearray(path.read_bytes())
    content[300] ^= 1
    path.write_bytes(content)
    raft("backup", "--show", str(path))
    with pytest.raises(CommandError, match="does not match its checksum"):
        raft("backup", "--verify", str(path))
    with pytest.raises(CommandError, match="is not a raftlog snapshot"):
        raft("backup", "--show", __file__)


def test_the_newest_backup_in_a_storage_is_verified_listed_and_restored_by_name(applied, tmp_path, settings):
    location = {"BACKEND": "django.core.files.storage.FileSystemStorage", "OPTIONS": {"location": tmp_path / "store"}}
    settings.STORAGES = {"backups": location}
    settings.RAFTLOG = {"DATA_DIR": tmp_path / "raft"}
    name = json.loads(raft("backup", "--storage", "backups", "--keep", "1", "--json"))["name"]
    assert json.loads(raft("backup", "--storage", "backups", "--verify", "--json"))["archived_entries"] == 0
    [found] = json.loads(raft("backup", "--storage", "backups", "--list", "--json"))["backups"]
    assert (found["name"], found["index"], found["archived_to"]) == (name, 4, None)
    restore = ["restore", "--storage", "backups", "--replace", "--noinput", "--move-aside", "1"]
    with pytest.raises(CommandError, match="there is no backup other"):
        raft(*restore, "--backup", "other")
    assert "has the backup of entry 4" in raft(*restore, "--backup", name)
    for path in list((tmp_path / "store").rglob(f"*{name}*")):
        path.rename(path.with_name(path.name.replace("4_", "9_")))
    with pytest.raises(CommandError, match=r"contains entry 4 of cluster .* so it was renamed"):
        raft("backup", "--storage", "backups", "--verify", "--cluster-id", CLUSTER)


@pytest.mark.parametrize(
    ("fault", "text"),
    [
        ("content", "does not match its checksum"),
        ("piece", "not a file of archived"),
        ("name", "set it to the backup's name"),
    ],
)
def test_a_restore_moves_nothing_aside_for_a_backup_that_it_cannot_use(applied, tmp_path, settings, fault, text):
    location = {"BACKEND": "django.core.files.storage.FileSystemStorage", "OPTIONS": {"location": tmp_path / "store"}}
    settings.STORAGES = {"backups": location}
    settings.RAFTLOG = {"DATA_DIR": tmp_path / "raft", "SECRET_KEYS": ["k" * 32]}
    raft("backup", "--storage", "backups")
    [path] = (tmp_path / "store").rglob("snapshot-*")
    source = ["--storage", "backups"]
    if fault == "content":
        path.write_bytes(b"?" + path.read_bytes()[1:])
    elif fault == "piece":
        overwrite(store_of(CLUSTER), archive_one_entry(), b"")
    else:
        settings.RAFTLOG, source = settings.RAFTLOG | {"CLUSTER": "other"}, [str(path), "--unsigned"]
    with pytest.raises(CommandError, match=text):
        raft("restore", *source, "--replace", "--noinput", "--move-aside", "1")
    assert not list(tmp_path.rglob("*.before-*"))


@pytest.mark.parametrize("is_derived", [False, True])
def test_a_retired_secret_verifies_backups_and_admits_no_member(applied, tmp_path, settings, is_derived):
    def use(secret, **more):
        settings.SECRET_KEY = secret
        settings.RAFTLOG = {"DATA_DIR": tmp_path / "raft", **more} | ({} if is_derived else {"SECRET_KEYS": [secret]})
        return load_settings().secret_keys

    old, new, path = "o" * 32, "n" * 32, str(tmp_path / "backup")
    use(old)
    raft("backup", path)
    keys = use(new)
    for arguments in (["backup", "--verify", path], ["restore", path]):
        with pytest.raises(CommandError, match="RETIRED_SECRET_KEYS"):
            raft(*arguments)
    assert use(new, RETIRED_SECRET_KEYS=[old]) == keys
    raft("backup", "--verify", path)
    raft("restore", path, "--replace", "--noinput", "--move-aside", "1")


@pytest.mark.parametrize("target", [["{media}/copy"], ["{media}/../link/copy"], ["--storage", "backups"]])
def test_a_backup_is_not_made_where_the_site_would_serve_it(applied, settings, tmp_path, target):
    settings.MEDIA_ROOT = media = tmp_path / "media"
    settings.STORAGES = {"backups": {"BACKEND": "django.core.files.storage.FileSystemStorage"}}
    media.mkdir()
    (tmp_path / "link").symlink_to(media)
    with pytest.raises(CommandError, match="is inside MEDIA_ROOT"):
        raft("backup", *(word.format(media=media) for word in target))
    assert list(media.iterdir()) == []


def test_a_backup_in_a_file_is_private_whatever_the_umask(applied, tmp_path):
    with no_umask():
        raft("backup", str(tmp_path / "copy"))
    assert mode_of(tmp_path / "copy") == 0o600


@pytest.fixture
def stored(applied, tmp_path, settings):
    """The path of this cluster's only backup, in the storage "backups"."""
    location = {"BACKEND": "django.core.files.storage.FileSystemStorage", "OPTIONS": {"location": tmp_path / "store"}}
    settings.STORAGES = {"backups": location}
    settings.RAFTLOG = {"DATA_DIR": tmp_path / "raft"}
    raft("backup", "--storage", "backups")
    [path] = (tmp_path / "store").rglob("snapshot-*")
    return path


def add_other_cluster(year):
    store_backup(store_of("other"), year, made_at=datetime(year, 1, 1, tzinfo=UTC))


def test_only_the_backups_of_this_cluster_are_verified(stored):
    verify = ["backup", "--storage", "backups", "--verify"]
    add_other_cluster(2999)
    assert json.loads(raft(*verify, "--json"))["cluster_id"] == CLUSTER
    with pytest.raises(CommandError, match="is not a raftlog snapshot"):
        raft(*verify, "--cluster-id", "other")
    stored.unlink()
    with pytest.raises(CommandError, match=f"no backup of cluster {CLUSTER}"):
        raft(*verify)


RESTORE = ["restore", "--storage", "backups", "--replace", "--move-aside", "all"]


@pytest.mark.parametrize("year", [1999, 2999])
def test_a_restore_does_not_choose_between_this_cluster_and_an_unrelated_one(stored, year):
    add_other_cluster(year)
    with pytest.raises(CommandError, match="Pass --cluster-id"):
        raft(*RESTORE)
    assert "kept until you delete" in raft("backup", "--storage", "backups", "--list")
    assert "runs the scheduled calls" in raft(*RESTORE, "--cluster-id", CLUSTER)


def test_a_refusal_changes_nothing_and_prints_a_command_that_works(stored, tmp_path):
    archive_one_entry()
    with pytest.raises(CommandError, match=r"last time that can be restored is 2023-11-14T22:13:20\.000001") as raised:
        raft(*RESTORE, "--to-time", "2024-01-01")
    assert not list(tmp_path.rglob("*.before-*"))
    _, _, arguments = str(raised.value).splitlines()[-1].partition(" raft ")
    assert "has reached 2023-11-14T22:13:20.000001" in raft(*shlex.split(arguments))


def test_a_restore_needs_no_storage_once_it_replaces_data(stored, tmp_path, monkeypatch):
    archive_one_entry()
    monkeypatch.setattr(restore_command, "make_room", lambda *arguments: shutil.rmtree(tmp_path / "store"))
    assert json.loads(raft(*RESTORE, "--json"))["last_index"] == 5


def test_a_restored_host_never_prunes_the_backups_of_the_former_cluster(stored):
    raft(*RESTORE)
    with pytest.raises(CommandError, match="start the node first"):
        raft("backup", "--storage", "backups", "--keep", "1")
    assert stored.exists()


def test_a_drill_writes_no_backup_while_its_database_still_has_the_id_of_production(stored):
    raft("restore", "--storage", "backups", "--drill", "--replace", "--move-aside", "all")
    with pytest.raises(CommandError, match="restore drill"):
        raft("backup", "--storage", "backups", "--keep", "1")


def test_a_backup_does_not_fill_the_disk_of_the_log(applied, tmp_path, settings, monkeypatch):
    location = {"BACKEND": "django.core.files.storage.FileSystemStorage", "OPTIONS": {"location": tmp_path / "store"}}
    settings.STORAGES = {"backups": location}
    settings.RAFTLOG = {"DATA_DIR": tmp_path / "raft", "BACKUP_ENCRYPTION_KEYS": [str(Identity.generate())]}
    (tmp_path / "raft").mkdir()

    def disk_usage(path):
        """The snapshot fits, but its encrypted copy does not."""
        has_snapshot = any(file.suffix != ".part" for file in tmp_path.glob("raft/outgoing/snapshot*"))
        return SimpleNamespace(free=RESERVE if has_snapshot else 1 << 30, total=1 << 40)

    monkeypatch.setattr("shutil.disk_usage", disk_usage)
    with pytest.raises(CommandError, match=r"(?i)encrypting the backup needs about"):
        raft("backup", "--storage", "backups")
    assert not list(tmp_path.rglob("snapshot-*"))
