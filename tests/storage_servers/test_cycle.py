"""Real nodes back up to real storage servers through django-storages, and a blank host restores from there."""

import contextlib
import json
import subprocess
from datetime import UTC, datetime

import pytest
from pyrage.x25519 import Identity

from raftlog.snapshots.file import AGE_HEADER
from tests.hosts import TIMEOUT, HostCluster
from tests.processes.postgresql_hosts import PostgresqlCluster
from tests.storage_servers.proxy import LIMIT_BYTES, UploadProxy
from tests.storage_servers.servers import PASSWORD, S3, SFTP, Azure
from tests.waiting import wait_until

pytestmark = [pytest.mark.processes, pytest.mark.long("storages"), pytest.mark.timeout(900)]

MIB = 1 << 20
KEYS = [str(Identity.generate())]
SCHEDULE = {"BACKUP_STORAGE": "backups", "BACKUP_INTERVAL": 5, "BACKUP_KEEP": 1000, "ARCHIVE_INTERVAL": 1}
IMPORT_LOAD = "from tests.storage_servers import load\n"


class Site:
    """Creates clusters that share a storage and their secrets."""

    def __init__(self, directory, cluster_class, storage, keys):
        self.directory = directory
        self.cluster_class = cluster_class
        self.environment = {"TEST_STORAGE": json.dumps(storage)}
        self.options = {
            "SECRET_KEYS": ["protects nothing at all"],
            "BACKUP_ENCRYPTION_KEYS": keys,
            "ELECTION_TIMEOUT": 2,
        }

    def cluster(self, name, count, **options):
        return self.cluster_class(
            count,
            self.directory / name,
            settings_module="tests.storage_servers.settings",
            options=self.options | options,
            environment=self.environment,
        )

    def restored_rows(self, name, *arguments):
        with self.cluster(name, 1) as blank:
            blank["a"].directory.mkdir(parents=True, exist_ok=True)
            blank["a"].manage("raft", "restore", "--storage=backups", "--drill", "--noinput", *arguments)
            blank.start()
            return rows_of(blank)


def rows_of(cluster):
    cluster.leader.shell(f"{IMPORT_LOAD}load.Session.objects.exists()")  # a fresh read waits for the whole log
    cluster.wait_all_applied(TIMEOUT)
    return {
        (key, hash(data)) for key, data in cluster.leader.query("SELECT session_key, session_data FROM django_session")
    }


def add_rows(host, random_bytes, count=1):
    host.shell(f"{IMPORT_LOAD}for _ in range({count}): load.add_row({random_bytes})")


def backups(host):
    found = json.loads(host.manage("raft", "backup", "--storage=backups", "--list", "--json"))["backups"]
    return sorted(found, key=lambda backup: backup["index"])


def wait_for_backup(cluster):
    """Wait for a backup of everything that has been committed, and return its name."""
    index = cluster.wait_all_applied(TIMEOUT)
    return wait_until(lambda: [each for each in backups(cluster.leader) if each["index"] >= index], "a backup")[0][
        "name"
    ]


@contextlib.contextmanager
def under_load(host, confirmed):
    command = [*host.command, "shell", "-v0", "-c", f"{IMPORT_LOAD}load.write_until_input_ends()"]
    with (
        confirmed.open("a") as output,
        subprocess.Popen(command, env=host.environment, stdin=subprocess.PIPE, stdout=output) as writer,
    ):
        yield
    assert writer.returncode == 0


def restorable_moment(cluster):
    """Return the option that restores the present, and the present rows. A later row is then archived."""
    rows = rows_of(cluster)
    option = f"--to-time={datetime.now(UTC).isoformat()}"
    add_rows(cluster.leader, 20)
    index = cluster.wait_all_applied(TIMEOUT)

    def is_archived(statuses):
        return any(
            status and (status["parts"]["backups"]["schedule"]["archived_index"] or 0) >= index
            for status in statuses.values()
        )

    cluster.wait_for(is_archived, TIMEOUT, "the later row is archived")
    return option, rows


def kill_leader_during_uploads(cluster, proxy):
    proxy.is_stalling = True
    wait_until(lambda: proxy.stalled, "a backup is partly uploaded")
    add_rows(cluster.leader, 2 * LIMIT_BYTES)
    wait_until(lambda: len(proxy.stalled) >= 2, "a piece of the archive is partly uploaded")
    cluster.leader.kill()
    proxy.is_stalling = False


def stored_files(host):
    """List the storage with django-storages alone."""
    code = """
from django.core.files.storage import storages
pending = ["processes"]
while pending:
    path = pending.pop()
    directories, files = storages["backups"].listdir(path)
    pending += [f"{path}/{name}" for name in directories]
    print(*files)
"""
    return {name for name in host.shell(code).split() if name.endswith((".raftlog", ".entries"))}


@pytest.mark.parametrize(
    ("server_class", "cluster_class", "keys"),
    [
        pytest.param(S3, HostCluster, [], id="s3"),
        pytest.param(SFTP, HostCluster, [], id="sftp"),
        pytest.param(Azure, HostCluster, [], id="azure"),
        pytest.param(SFTP, HostCluster, KEYS, id="sftp-encrypted"),
        pytest.param(S3, PostgresqlCluster, KEYS, id="s3-postgresql-encrypted"),
    ],
)
def test_a_blank_host_restores_a_time_after_interrupted_uploads_and_pruning(
    tmp_path, server_class, cluster_class, keys
):
    confirmed = tmp_path / "confirmed"
    with server_class(tmp_path / "server") as server, UploadProxy(server.port) as proxy:
        site = Site(tmp_path, cluster_class, server.definition(proxy.port), keys)
        with site.cluster("production", 3, **SCHEDULE) as cluster:
            cluster.begin()
            assert "saved, listed, read and deleted" in cluster.leader.manage("raft", "check-host", "--json")
            add_rows(cluster.leader, 2 * LIMIT_BYTES)
            with under_load(cluster.followers[0], confirmed):
                before_kill = wait_for_backup(cluster)
                kill_leader_during_uploads(cluster, proxy)
                wait_for_backup(cluster)
            to_time, rows = restorable_moment(cluster)
            cluster.kill_all()
            assert site.restored_rows("across-the-kill", to_time, f"--backup={before_kill}") == rows

            old_files = stored_files(cluster["a"])
            assert old_files
            for host in cluster:
                host.environment["RAFTLOG_BACKUP_KEEP"] = "3"
            cluster.restart_stopped()
            with under_load(cluster.followers[0], confirmed):
                wait_until(lambda: not old_files & stored_files(cluster["a"]), "the old files are pruned")
            to_time, rows = restorable_moment(cluster)
            cluster.kill_all()
            assert not any(PASSWORD in host.log_file.read_text() for host in cluster)
        assert site.restored_rows("after-pruning", to_time) == rows
    assert set() < set(confirmed.read_text().split()) <= {key for key, _ in rows}
    if keys:
        stored = [path for path in (server.directory / "data").rglob("*") if path.is_file() and path.stat().st_size]
        assert {path.read_bytes()[: len(AGE_HEADER)] for path in stored} == {AGE_HEADER}


RESTORE = """
from django.core.management import call_command
call_command("raft", "restore", "--storage=backups", "--drill", "--noinput")
print(open("/proc/self/status").read().split("VmHWM:")[1].split()[0])
"""


@pytest.mark.parametrize("keys", [[], KEYS], ids=["plain", "encrypted"])
def test_a_restore_from_s3_does_not_hold_the_backup_in_memory(tmp_path, keys):
    peaks = []
    with S3(tmp_path / "server") as server:
        site = Site(tmp_path, HostCluster, server.definition(server.port), keys)
        with site.cluster("production", 1) as cluster:
            cluster.begin()
            for mebibytes in (1, 256):
                add_rows(cluster["a"], MIB, mebibytes)
                cluster["a"].manage("raft", "backup", "--storage=backups")
                with site.cluster(f"blank-{mebibytes}", 1) as blank:
                    blank["a"].directory.mkdir(parents=True)
                    peaks.append(int(blank["a"].shell(RESTORE).split()[-1]) // 1024)
    print(f"Peak memory in MiB, for a small and a large backup: {peaks}")
    assert peaks[1] - peaks[0] < 100
