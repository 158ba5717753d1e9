"""ReplicatedStorage on real nodes (rule: files)."""

import contextlib
import shutil

import pytest

from raftlog.exceptions import RaftlogError
from tests.hosts import HostCluster
from tests.processes.media import SETTINGS, Shell, media, running, same_media
from tests.processes.postgresql_databases import cluster_of, node_databases
from tests.waiting import wait_until

pytestmark = [pytest.mark.processes, pytest.mark.long("clusters")]

LONG_TIMEOUT = {"PROPOSAL_TIMEOUT": 60}
SHORT_LOG = {"SEGMENT_BYTES": 1 << 20, "COMPACT_LOG_BYTES": 8 << 20, "KEEP_LOG_BYTES": 7 << 20, "KEEP_LOG_ENTRIES": 1}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    directory = tmp_path_factory.mktemp("files")
    with running(HostCluster(3, directory, settings_module=SETTINGS, options=LONG_TIMEOUT | SHORT_LOG)) as made:
        yield made


def check_transactions(cluster):
    a, b, _ = cluster.shells.values()
    # The transaction holds its locks while this host, and then another, save a file.
    assert a("block = transaction.atomic(); block.__enter__()") is None
    assert a("Book.objects.create(title='undone'); result = open(storage.path(save('in/a', 'one'))).read()") == "one"
    assert b("result = storage.open('in/a', 'r').read(), save('in/b', 'two')") == ["one", "in/b"]
    assert a("result = storage.size('in/b'), Book.objects.filter(title='undone').count()") == [3, 1]
    assert a("transaction.set_rollback(True); block.__exit__(None, None, None)") is None
    assert b("result = len(storage.listdir('in')[1]), Book.objects.filter(title='undone').count()") == [2, 0]
    retried = """
import raftlog
@raftlog.retry_on_conflict
def optimistic():
    with transaction.atomic():
        Book.objects.create(title='first')
        return Book.objects.create(title=save('in/large', b'x' * 5_000_000)).title
result = optimistic()
"""
    assert a(retried) == "in/large"
    assert b("connection.close(); result = os.path.getsize(storage.path(Book.objects.latest('pk').title))") == 5_000_000
    migration = """
with connection.schema_editor() as editor:
    editor.execute('ALTER TABLE shelf_book ADD COLUMN cover text')
    Book.objects.update(hits=1)
    storage.delete('in/large')
    result = save('in/migrated', 'three')
"""
    assert a(migration) == "in/migrated"
    found = same_media(cluster)
    assert {name for name in found if name.startswith("in/")} == {"in/a", "in/b", "in/migrated"}


def test_files_are_saved_inside_transactions_and_migrations(cluster):
    check_transactions(cluster)


def test_files_are_saved_inside_transactions_and_migrations_on_postgresql(tmp_path):
    with node_databases() as server, running(cluster_of(server, tmp_path, SETTINGS, options=LONG_TIMEOUT)) as made:
        check_transactions(made)


def test_hosts_that_race_for_a_name_while_the_leader_dies_lose_no_file(cluster):
    leader = cluster[cluster.wait_for_leader(timeout=120)]
    shells = [shell for name, shell in cluster.shells.items() if name != leader.node_id]
    race = """
result = {}
for number in range(40):
    text = f'{os.getpid()} {number}'
    try:
        result[save(f'race/{number}.txt', text)] = text
    except RaftlogError:
        pass  # the election took too long
"""
    for shell in shells:
        shell.send(race)
    wait_until((leader.directory / "media/race/5.txt").exists)
    leader.kill()
    one, other = (shell.receive() for shell in shells)
    leader.start()
    assert len(one) > 5 < len(other)
    assert not one.keys() & other.keys()
    found = same_media(cluster)
    assert {name: found[name].decode() for name in one | other} == one | other


def test_a_host_that_cannot_write_a_file_shows_neither_it_nor_later_rows_until_it_can(cluster):
    stuck = cluster["c"]
    cluster.shells["a"]("save('first', '')")
    same_media(cluster)
    contents = stuck.settings.data_dir / "files/contents"
    contents.rename(hidden := contents.with_name("hidden"))
    assert cluster.shells["a"]("result = Book.objects.create(title=save('later', 'text')).title") == "later"
    wait_until(lambda: "the files of entry" in str((stuck.status() or {}).get("problems")))
    committed = wait_until(cluster["a"].status)["last_applied"]
    status = wait_until(lambda: (found := stuck.status()) and found["commit_index"] >= committed and found)
    assert status["last_applied"] < committed
    cluster.shells["c"].send("result = storage.exists('later')")
    hidden.rename(contents)
    assert cluster.shells["c"].receive() is True
    assert same_media(cluster)["later"] == b"text"


def test_a_member_that_gets_a_snapshot_loses_the_files_that_were_deleted_meanwhile(cluster):
    a, behind = cluster.shells["a"], cluster["c"]
    assert a("save('lag/gone', 'old'); save('lag/changed', 'old')") is None
    same_media(cluster)
    behind.stop()
    cluster.wait_for_leader(timeout=120, other_than=["c"])
    assert a("storage.delete('lag/gone'); f = storage.open('lag/changed', 'w'); f.write('new'); f.close()") is None
    index = cluster.wait_all_applied(timeout=120)

    def is_compacted():
        a("storage.delete(save('filler', bytes(500_000)))")
        return all(wait_until(node.status)["first_index"] > index for node in cluster.running)

    wait_until(is_compacted)
    earlier = behind.output(10_000).count("with a snapshot")
    behind.start()
    found = same_media(cluster)
    assert behind.output(10_000).count("with a snapshot") > earlier
    assert (found["lag/changed"], "lag/gone" in found) == (b"new", False)
    assert a("result = save('lag/gone', 'again')") == "lag/gone"
    assert same_media(cluster)["lag/gone"] == b"again"


def test_files_are_adopted_backed_up_and_restored_to_a_point_in_time(tmp_path):
    options = LONG_TIMEOUT | {"BACKUP_STORAGE": "backups", "ARCHIVE_INTERVAL": 1}
    with (
        HostCluster(1, tmp_path, settings_module=SETTINGS, options=options) as made,
        contextlib.ExitStack() as stack,
    ):
        node = made["a"]
        (node.directory / "media/old").mkdir(parents=True)
        (node.directory / "media/old/photo").write_text("adopted")
        node.environment["TEST_STOCK"] = "1"
        node.manage("migrate", "shelf", "0001", "--skip-checks")
        del node.environment["TEST_STOCK"]
        node.manage("raft", "init", "--adopt", "--noinput")
        shell = Shell(node, stack)
        # No node runs yet, as in development.
        code = "with transaction.atomic():\n Book.objects.create(title='x'); result = save('early', 'before')"
        assert shell(code) == "early"
        node.start()
        made.wait_for_leader(timeout=120)
        node.manage("raft", "backup", "--storage", "backups")
        assert shell("result = save('archived', 'a' * 3_000_000)") == "archived"
        goal, expected = made.wait_all_applied(timeout=120), media(node)
        assert shell("storage.delete('old/photo'); storage.delete('archived'); result = save('late', '!')") == "late"
        last, latest = made.wait_all_applied(timeout=120), media(node)
        wait_until(lambda: wait_until(node.status)["backup"]["archived_index"] >= last, "the archive")
        node.manage("raft", "backup", "--verify", "--storage", "backups")
        assert media(node) == latest
        node.stop()
        arguments = "--storage", "backups", "--to-index", str(goal), "--replace", "--noinput", "--move-aside", "1"
        assert "late is not one of the cluster's files" in node.manage("raft", "restore", *arguments)
        node.start()
        made.wait_all_applied(timeout=120, index=goal)
        assert media(node) == expected
        assert expected["old/photo"] == b"adopted"
        assert [path.read_text() for path in node.settings.data_dir.glob("files/moved-aside-*/late")] == ["!"]
        check_new_member(made, node, goal)


def check_new_member(made, node, goal):
    second = made.new_node("b")
    second.environment["TEST_MEDIA_ROOT"] = str(node.directory / "media")
    second.start()
    assert second.wait(120)
    assert "give each node a MEDIA_ROOT of its own" in second.output()
    del second.environment["TEST_MEDIA_ROOT"]
    second.start()
    wait_until(second.status)
    node.manage("raft", "add", "b", second.address, "--noinput", timeout=120)
    wait_until(lambda: wait_until(second.status)["last_applied"] >= goal, "the new member has caught up")
    assert media(second) == media(node)


def test_the_digest_names_files_that_were_changed_by_their_paths(cluster):
    a = cluster.shells["a"]
    assert a("save('path/removed', 'x'), save('path/grown', 'x')") is None
    cluster["b"].manage("raft", "check-replicas", timeout=120)
    directory = cluster["a"].directory / "media" / "path"
    (directory / "removed").rename(directory / "added")
    (directory / "grown").write_text("xx")
    with pytest.raises(RaftlogError, match="Files on a that were changed without the storage: 3") as raised:
        cluster["b"].manage("raft", "check-replicas", timeout=120)
    for line in ("added was not saved through the storage", "grown has 2 bytes instead of 1", "removed is missing"):
        assert f"path/{line}" in str(raised.value)
    wait_until(lambda: "did not come through the log" in " ".join(cluster["b"].manage("raft", "status").split()))
    assert a("for name in ('added', 'grown', 'removed'): storage.delete(f'path/{name}')") is None
    wait_until(lambda: not wait_until(cluster["a"].status)["warnings"], "the warning has ended")
    cluster["b"].manage("raft", "check-replicas", timeout=120)


@pytest.mark.long("scenarios")
def test_raft_vacuum_removes_a_deleted_name_from_every_catalog(cluster):
    assert cluster.shells["a"]("save('diagnosis.pdf', 'x'), storage.delete('diagnosis.pdf')") is None
    cluster.wait_all_applied(120)
    cluster["a"].manage("raft", "vacuum", "--noinput", timeout=120)
    catalogs = [path for node in cluster for path in node.settings.data_dir.glob("files/catalog*")]
    assert catalogs
    assert [path for path in catalogs if b"diagnosis" in path.read_bytes()] == []


@pytest.mark.parametrize(("lost", "problem"), [("media", "lacks all of the cluster's"), ("raft/files", "was deleted")])
def test_a_host_that_has_lost_a_directory_says_so_makes_no_backup_and_is_repaired(cluster, tmp_path, lost, problem):
    assert cluster.shells["a"]("for number in range(3): save(f'kept/{number}', 'x')") is None
    before, node = same_media(cluster), cluster["c"]
    assert node.stop(60) == 0
    shutil.rmtree(node.directory / lost)
    node.start()
    assert problem in " ".join(wait_until(node.status)["problems"])
    with pytest.raises(RaftlogError, match=problem):
        node.manage("raft", "backup", str(tmp_path / "backup"))
    assert node.stop(60) == 0
    node.manage("raft", "repair", "--database", "--from-peers", "--noinput", timeout=120)
    node.start()
    wait_until(lambda: (node.status() or {}).get("healthy") and media(node) == before, "c has the files again")
