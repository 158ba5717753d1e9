"""ReplicatedStorage behaves like FileSystemStorage, and every host ends up with the same files."""

import errno
import io
import os
import tracemalloc
from collections import Counter
from contextvars import Context
from pathlib import Path
from types import SimpleNamespace

import pytest
from django.core.exceptions import ImproperlyConfigured, SuspiciousFileOperation
from django.core.files import File
from django.core.files.base import ContentFile
from django.core.files.storage import FileSystemStorage
from django.core.files.uploadedfile import TemporaryUploadedFile
from django.db.migrations.writer import MigrationWriter

from raftlog import TransactionConflict, retry_on_conflict
from raftlog.client import waits
from raftlog.client.in_command import in_command
from raftlog.client.node_log import NodeLog, log_replaced
from raftlog.client.propose import SPACE_CHECK_INTERVAL, proposing_to
from raftlog.client.session import NO_ANSWER
from raftlog.client.transaction_log import InlineLog
from raftlog.conf import load_settings
from raftlog.exceptions import InsideTransaction, NotProposed, OutcomeUnknown
from raftlog.files import ReplicatedStorage
from raftlog.middleware import RetryConflictsMiddleware
from raftlog.operations.backup.errors import BackupError
from raftlog.operations.backup.storage import BackupStorage
from raftlog.raft.server.ports import UNKNOWN, Outcome
from raftlog.uploads.change import CHUNK_BYTES
from tests.uploads.hosts import NOW, Host, Log, tree


@pytest.fixture
def log(tmp_path, settings):
    made = Log(Host(tmp_path / "a"), Host(tmp_path / "b"))
    settings.MEDIA_ROOT = made.hosts[0].root
    with proposing_to(made), log_replaced("default", NodeLog()):
        yield made


@pytest.fixture
def storage(log):
    return ReplicatedStorage()


def save(storage, name, data=b"data", **options):
    return storage.save(name, ContentFile(data), **options)


def write(storage, name, mode, data):
    with storage.open(name, mode) as file:
        file.write(data)


def write_again(storage):
    (file := storage.open(save(storage, "again"))).close()
    with file.open("w", encoding="utf-16"):
        file.write("ü")


def save_temporary(storage):
    with TemporaryUploadedFile("t", "text/plain", 4, None) as file:
        file.write(b"temp")
        file.flush()
        return storage.save("temporary", file)


CALLS = [
    lambda s: save(s, "d/e/a.txt"),
    lambda s: save(s, "d/e/a.txt", b"second"),
    lambda s: save(s, "d/e/a.txt/below"),
    lambda s: save(s, "d/e/a.txt/far/below"),
    lambda s: save(s, "d/e"),
    lambda s: save(s, "d/./text ü", "ü"),
    lambda s: save(s, "empty", b""),
    lambda s: save(s, "exact", b"x" * CHUNK_BYTES),
    lambda s: save(s, "large", bytes(range(251)) * 10_000),
    lambda s: save(s, "a" * 30, max_length=20),
    lambda s: save(s, "x" * 256),
    lambda s: save(s, "nul\0"),
    lambda s: save(s, "../outside"),
    lambda s: save(s, "/outside"),
    save_temporary,
    lambda s: write(s, "written", "w", "text"),
    lambda s: write(s, "written", "wb", b"b"),
    lambda s: write(s, "written", "x", "text"),
    lambda s: write(s, "missing/written", "w", "text"),
    lambda s: write(s, "d", "w", "text"),
    write_again,
    lambda s: [sorted(names) for names in s.listdir("d")],
    lambda s: (s.size("large"), s.exists("d"), s.exists("no"), s.exists("nul\0"), s.url("d/x")),
    lambda s: s.size("no"),
    lambda s: s.open("no"),
    lambda s: s.delete("d"),
    lambda s: s.delete("no/such"),
    lambda s: s.delete("empty/below"),
    lambda s: s.delete(""),
    lambda s: s.delete("../outside"),
    lambda s: s.delete(save(s, "f/g")),
    lambda s: s.delete("f"),
    lambda s: save(s, "f"),
]


@pytest.mark.slow
@pytest.mark.parametrize("allow_overwrite", [False, True])
def test_results_errors_and_files_are_those_of_the_stock_storage(log, tmp_path, monkeypatch, allow_overwrite):
    def results(storage):
        suffixes = iter(range(1_000_000, 2_000_000))
        monkeypatch.setattr("django.core.files.storage.base.get_random_string", lambda _: str(next(suffixes)))
        for call in CALLS:
            try:
                yield call(storage)
            except (OSError, ValueError, SuspiciousFileOperation) as error:
                yield type(error), getattr(error, "errno", None)

    options = {"allow_overwrite": allow_overwrite, "file_permissions_mode": 0o640, "directory_permissions_mode": 0o750}
    stock = tmp_path / "stock"
    expected = list(results(FileSystemStorage(stock, **options)))
    assert list(results(ReplicatedStorage(log.hosts[0].root / "under", **options))) == expected
    for host in log.hosts:
        assert tree(host.root / "under") == tree(stock)
        for name in ("d", "d/e", "d/e/a.txt", "large"):
            assert (host.root / "under" / name).stat().st_mode == (stock / name).stat().st_mode
        assert (host.root / "under/large").stat().st_mtime == NOW / 1e6
        host.purge(len(log.entries))
        assert tree(host.media.contents) == {}


def rewrite(path, data):
    """As Pillow does in `image.save(path)`."""
    Path(path).write_bytes(data)


def rename_over(path, data):
    """As exiftool and jpegoptim do."""
    rewrite(f"{path}.new", data)
    os.replace(f"{path}.new", path)


@pytest.mark.parametrize("edit", [rewrite, rename_over])
def test_an_upload_that_was_edited_by_its_temporary_path_is_saved_as_edited(log, storage, tmp_path, edit):
    original, edited = b"o" * 500_000, b"e" * 400_000
    for each in (FileSystemStorage(tmp_path / "stock"), storage):
        with TemporaryUploadedFile("photo", "image/jpeg", len(original), None) as upload:
            upload.write(original)
            upload.seek(0)
            upload.read(16)  # to recognize the format, which fills the file object's buffer
            edit(upload.temporary_file_path(), edited)
            each.save("photo", upload)
    for root in (tmp_path / "stock", *(host.root for host in log.hosts)):
        assert Counter((root / "photo").read_text()) == {"e": len(edited)}


def test_a_temporary_upload_is_saved_with_what_its_buffer_holds(log, storage):
    with TemporaryUploadedFile("note", "text/plain", 4, None) as upload:
        upload.write(b"data")
        storage.save("note", upload)
    assert tree(log.hosts[1].root) == {"note": b"data"}


def test_a_name_that_another_host_takes_first_is_replaced_without_sending_the_file_again(log, storage):
    def race():
        log.before_entry = lambda: None
        log.do("save", b"a.txt", data=b"theirs")

    log.before_entry = race
    name = save(storage, "a.txt", data := b"x" * (3 * CHUNK_BYTES + 1))
    assert tree(log.hosts[1].root) == {"a.txt": b"theirs", name: data}
    assert sum(len(entry.payload) for entry in log.entries) < 4 * CHUNK_BYTES


@pytest.mark.parametrize("allow_overwrite", [1, 0, None, "yes"])
def test_allow_overwrite_may_be_any_true_or_false_value(log, allow_overwrite):
    storage = ReplicatedStorage(allow_overwrite=allow_overwrite)
    assert (save(storage, "a") == save(storage, "a")) == bool(allow_overwrite)


@pytest.mark.parametrize("option", ["file_permissions_mode", "directory_permissions_mode"])
def test_odd_permissions_never_make_an_entry_that_cannot_be_applied(log, option):
    with pytest.raises(TypeError):
        save(ReplicatedStorage(**{option: "0o755"}), "d/a")
    assert log.entries == []
    assert save(ReplicatedStorage(**{option: ~0o022}), "d/a") == "d/a"


def test_nothing_is_saved_in_the_lost_and_found_of_a_mount_point(log, storage):
    """It belongs to root, so the entry would stop every host on which MEDIA_ROOT is a mount point."""
    with pytest.raises(OSError, match="Invalid argument"):
        save(storage, "lost+found/a")
    assert log.entries == []
    assert save(storage, "d/lost+found") == "d/lost+found"


def test_a_file_that_was_removed_by_hand_here_is_not_overwritten_elsewhere(log, storage):
    os.remove(storage.path(save(storage, "a.txt", b"first")))
    name = save(storage, "a.txt", b"second")
    assert tree(log.hosts[1].root) == {"a.txt": b"first", name: b"second"}


@pytest.mark.parametrize(
    "read", ["exists", "size", "open", "get_modified_time", "get_created_time", "get_accessed_time", "listdir"]
)
def test_a_read_waits_for_what_other_hosts_have_saved(log, storage, read):
    log.before_read = lambda: log.do("save", b"d/new", data=b"x")
    found = getattr(storage, read)("d" if read == "listdir" else "d/new")
    assert found
    getattr(found, "close", bool)()


def test_a_file_that_is_opened_again_waits_for_what_other_hosts_have_saved(log, storage):
    """FieldFile.open() does this from its second call on."""
    (file := storage.open(save(storage, "a", b"old"))).close()
    log.before_read = lambda: log.do("save", b"a", data=b"new", overwrite=True)
    with file.open():
        assert file.read() == b"new"


def test_a_retry_saves_its_file_again_if_another_host_has_overwritten_it(log):
    storage, attempts = ReplicatedStorage(allow_overwrite=True), []

    def catch_up():
        log.before_read = lambda: None
        log.do("save", b"a", data=b"theirs", overwrite=True)

    @retry_on_conflict
    def work():
        attempts.append(save(storage, "a", b"ours"))
        if len(attempts) == 1:
            log.before_read = catch_up  # the winner's file is committed, but this host has not applied it yet
            raise TransactionConflict("conflict")

    work()
    with storage.open("a") as file:
        assert file.read() == b"ours"


def test_a_large_file_takes_little_memory(log, storage, tmp_path):
    log.before_entry = lambda: log.entries.__setitem__(slice(None), [None] * len(log.entries))  # free the payloads
    with (tmp_path / "source").open("w+b") as source:
        source.truncate(24 * CHUNK_BYTES)
        tracemalloc.start()
        try:
            storage.save("large", File(source))
            assert tracemalloc.get_traced_memory()[1] < 10 * CHUNK_BYTES
        finally:
            tracemalloc.stop()
    assert (log.hosts[1].root / "large").stat().st_size == 24 * CHUNK_BYTES


@pytest.fixture
def room_for_two_chunks(log, monkeypatch):
    monkeypatch.setattr("raftlog.client.propose.SPACE_TIMEOUT", 0)
    log.check_space = lambda space: "host b is full" if space.file > 2 * CHUNK_BYTES else ""


def test_a_file_is_accepted_if_compaction_makes_room_for_it(log, storage):
    answers = iter(["host b is full"])
    log.check_space = lambda space: next(answers, "")
    with waits.timed() as waited:
        assert save(storage, "small", b"contents") == "small"
    assert waited[waits.WaitEvent.NODE] >= SPACE_CHECK_INTERVAL


def test_the_proposal_timeout_limits_the_wait_for_compaction(log, storage, settings, monkeypatch):
    monkeypatch.setattr("raftlog.client.propose.SPACE_TIMEOUT", 3600)
    settings.RAFTLOG = {"PROPOSAL_TIMEOUT": 0.5}
    answers = iter(["host b is full"] * 5)  # the sixth check would come after 1.25 s
    log.check_space = lambda space: next(answers, "")
    with pytest.raises(OSError, match="host b is full"):
        save(storage, "small", b"contents")


@pytest.mark.usefixtures("room_for_two_chunks")
def test_a_file_without_room_is_refused_before_any_of_it_is_sent(log, storage):
    with pytest.raises(OSError, match="host b is full") as raised:
        save(storage, "large", bytes(3 * CHUNK_BYTES))
    assert raised.value.errno == errno.ENOSPC
    assert not log.entries


@pytest.mark.usefixtures("room_for_two_chunks")
def test_a_stream_that_outgrows_the_room_is_refused_and_discarded(log, storage):
    stream = SimpleNamespace(chunks=lambda: [bytes(3 * CHUNK_BYTES)])
    with pytest.raises(OSError, match="host b is full"):
        storage.save("large", stream)
    assert len(log.entries) == 3
    log.hosts[1].purge(3)
    assert tree(log.hosts[1].media.contents) == tree(log.hosts[1].root) == {}


def test_an_upload_that_an_outage_interrupts_is_left_to_the_node_to_discard(log, storage):
    def propose(payloads, timeout, done, propose=log.propose):
        if log.entries:
            raise NotProposed("there is no leader")
        propose(payloads, timeout, done)

    notes = []
    log.propose, log.note_upload = propose, lambda *note: notes.append(note)
    with pytest.raises(NotProposed):
        save(storage, "large", bytes(3 * CHUNK_BYTES))
    assert notes == [(1, "begun"), (1, "abandoned")]


@pytest.mark.parametrize(("size", "error"), [(1, OutcomeUnknown), (2 * CHUNK_BYTES, NotProposed)])
def test_a_timeout_leaves_the_outcome_unknown_only_at_the_last_entry(log, storage, size, error):
    log.propose = lambda payloads, timeout, done: done([Outcome(payloads[0][1:25], UNKNOWN, 0, NO_ANSWER)])
    with pytest.raises(error, match="did not answer in time"):
        save(storage, "a", bytes(size))


@pytest.mark.parametrize("mode", ["a", "ab", "r+", "rb+", "a+"])
def test_a_file_cannot_be_changed_in_place(storage, mode):
    (file := storage.open(save(storage, "a"))).close()
    for call in (lambda: storage.open("a", mode), lambda: file.open(mode)):
        with pytest.raises(io.UnsupportedOperation, match="only written as a whole"):
            call()


def test_only_reads_follow_symbolic_links(log, storage, tmp_path):
    save(storage, "real/a")
    (tmp_path / "secret").write_text("secret")
    (log.hosts[0].root / "out").symlink_to(tmp_path)
    (log.hosts[0].root / "in").symlink_to("real")
    (log.hosts[0].root / "linked").symlink_to(tmp_path / "secret")
    for name in ("out/secret", "linked"):
        with storage.open(name) as file:
            assert (file.read(), storage.size(name), storage.exists(name)) == (b"secret", 6, True)
        for call in (storage.delete, lambda name: storage.open(name, "wb")):
            with pytest.raises(SuspiciousFileOperation):
                call(name)
    with pytest.raises(SuspiciousFileOperation):
        save(storage, "out/secret")
    assert (tmp_path / "secret").read_text() == "secret"
    with pytest.raises(SuspiciousFileOperation):
        save(storage, "in/b")
    assert len(log.entries) == 1


def test_a_location_outside_media_root_is_refused(log, tmp_path):
    with pytest.raises(ImproperlyConfigured, match="only files under MEDIA_ROOT"):
        save(ReplicatedStorage(tmp_path / "private"), "a")


def test_a_command_can_read_files_and_change_none(log, storage):
    save(storage, "a")
    entries, of_command = len(log.entries), Context()
    of_command.run(in_command.set, True)
    assert of_command.run(storage.exists, "a")
    for call in (storage.delete, lambda name: save(storage, name)):
        with pytest.raises(InsideTransaction, match="on_commit"):
            of_command.run(call, "a")
    assert len(log.entries) == entries


def test_a_retry_after_a_conflict_gets_the_files_of_the_first_attempt(log, storage):
    attempts = []

    @retry_on_conflict
    def work():
        attempts.append([save(storage, "a"), save(storage, "a"), save(storage, "b", str(len(attempts)))])
        if len(attempts) == 1:
            raise TransactionConflict("conflict")

    work()
    first, second = attempts
    assert first[:2] == second[:2]
    assert (len(set(first + second)), storage.size(second[2])) == (4, 1)


@pytest.mark.parametrize("has_conflict", [False, True])
@pytest.mark.parametrize(
    ("change", "status"),
    [(lambda s: save(s, "new"), 503), (lambda s: s.delete("a"), 500), (lambda s: write(s, "a", "w", "text"), 500)],
)
def test_a_request_that_has_destroyed_a_file_is_not_told_that_nothing_changed(
    storage, rf, change, status, has_conflict
):
    save(storage, "a")
    errors = [TransactionConflict("conflict")] * has_conflict + [NotProposed("no leader")]

    def view(request):
        if len(errors) > has_conflict:  # the first attempt
            change(storage)
        return middleware.process_exception(request, errors.pop(0))

    middleware = RetryConflictsMiddleware(view)
    assert middleware(rf.post("/")).status_code == status


def test_the_tests_of_a_project_write_local_files(log, tmp_path):
    with log_replaced("default", InlineLog()):
        storage = ReplicatedStorage(tmp_path / "anywhere")
        storage.delete(save(storage, "gone"))
        write(storage, save(storage, "a"), "ab", b"!")
    assert (tree(tmp_path / "anywhere"), log.entries) == ({"a": b"data!"}, [])


def test_backups_are_not_kept_in_the_storage_that_they_contain(settings):
    settings.STORAGES = {"default": {"BACKEND": "raftlog.files.ReplicatedStorage"}}
    with pytest.raises(BackupError, match="would contain each other"):
        BackupStorage(load_settings({}), "default").listdir("shop")


class ProjectStorage(ReplicatedStorage):
    pass


@pytest.mark.parametrize(("kind", "module"), [(ReplicatedStorage, "raftlog.files"), (ProjectStorage, __name__)])
def test_a_migration_imports_the_storage_from_its_public_module(kind, module):
    code, imports = MigrationWriter.serialize(kind(base_url="/uploads/"))
    assert code == f"{module}.{kind.__name__}(base_url='/uploads/')"
    assert imports == {f"import {module}"}
