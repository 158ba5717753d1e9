"""A piece of the archive is read exactly as it was written, or refused."""

import io
from pathlib import Path

import pytest

from raftlog import conf
from raftlog.apply import features
from raftlog.apply.metadata.applied import SCHEMA_VERSION
from raftlog.contrib.backups import restore
from raftlog.contrib.backups.archive import Piece, read_piece, write_piece
from raftlog.contrib.backups.errors import BackupError, DamagedFile
from raftlog.raft.consensus.configuration import Configuration
from raftlog.raft.consensus.entries import COMMAND, EntryBatch, Run
from raftlog.raft.consensus.log_base import LogBase
from raftlog.snapshots.file import SnapshotHeader
from raftlog.snapshots.signing import WrongSignature
from tests.contrib.backups.fakes import CLUSTER_ID, KEY, SECOND, batch, position

OTHER_KEY = b"o" * 32


def encoded(batches, *, key=KEY):
    file = io.BytesIO()
    write_piece(file, Piece(CLUSTER_ID, position(5), batches), key)
    return file.getvalue()


def snapshot(index, term=1):
    base = LogBase(
        index=index, term=term, log_time=index * SECOND, configuration_index=1, configuration=Configuration(CLUSTER_ID)
    )
    return SnapshotHeader(
        vendor="sqlite", cluster="shop", cluster_id=CLUSTER_ID, base=base, tables_version=SCHEMA_VERSION,
        raftlog="1", server="", created_at=index * SECOND, rows={}, database_bytes=0, digest=b"",
    )  # fmt: skip


def test_a_piece_is_read_as_it_was_written():
    batches = [batch(6, 10), batch(11, 13)]
    assert read_piece(io.BytesIO(encoded(batches)), "piece", [KEY]) == Piece(CLUSTER_ID, position(5), batches)


def test_a_piece_with_any_missing_or_changed_byte_is_refused():
    data = encoded([batch(6, 8)])
    changed = [data[:cut] for cut in range(len(data))]
    changed += [data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :] for at in range(len(data))]
    for each in [*changed, data + b"x"]:
        with pytest.raises(DamagedFile):
            read_piece(io.BytesIO(each), "piece", [KEY])


def test_only_a_secret_of_the_cluster_signs_a_piece():
    data = encoded([batch(6, 8), batch(9, 11)], key=OTHER_KEY)
    for keys in ([KEY], []):
        with pytest.raises(WrongSignature, match="piece is not signed with a secret of this cluster"):
            read_piece(io.BytesIO(data), "piece", keys)
    for keys in ([KEY, OTHER_KEY], None):  # while secrets rotate; with --unsigned
        assert len(read_piece(io.BytesIO(data), "piece", keys).batches) == 2


def test_a_piece_with_a_gap_is_refused():
    with pytest.raises(DamagedFile, match="cannot follow entry 8"):
        read_piece(io.BytesIO(encoded([batch(6, 8), batch(11, 15)])), "piece", [KEY])


def test_a_restore_refuses_archived_entries_of_a_newer_feature_version_before_it_changes_anything(monkeypatch):
    monkeypatch.setattr(restore, "verify_snapshot", lambda path, on_progress: snapshot(5))
    settings = conf.load_settings({"CLUSTER": "shop"})

    def check(version):
        entries = EntryBatch(6, [Run(2, 1, SECOND)], [bytes([COMMAND]), features.encode(version)])
        restore.refuse_unusable(settings, Path("backup"), lambda: iter([entries]), None)

    check(features.SUPPORTED)
    with pytest.raises(BackupError, match=r"archived entry 7 requires feature version .* --to-index 6"):
        check(features.SUPPORTED + 1)
