"""`raft check-integrity` and `raft repair`: what they find, what they do, and how they end."""

import io
import json
import os
import sqlite3

import pytest
from django.core.management import CommandError
from django.db import connection
from django.test import override_settings

from raftlog.conf import temporary
from raftlog.management.output import Output
from raftlog.management.raft.check_integrity import check_database
from raftlog.raft.consensus.configuration import Configuration, Server, encode_configuration
from raftlog.raft.consensus.entries import EntryBatch, Run
from raftlog.raft.consensus.state import HardState
from raftlog.raft.log.data_directory import parse_segment_name
from raftlog.raft.log.filesystem import SECTOR_BYTES
from tests.management.running import MEMBERS, raft
from tests.raft.log.helpers import batch, opened


@pytest.fixture
def directory(tmp_path, settings):
    """The directory of node a in a cluster of three. Its node does not run."""
    directory = tmp_path / "raft"
    storage = opened(directory, node_id="a", segment_bytes=1 << 14)
    for index in range(1, 201, 10):
        storage.log.append(batch(index, count=10, size=300, term=3))
    storage.log.sync()
    storage.hard_state.save(HardState(current_term=3, voted_for="b"))
    storage.close()
    settings.RAFTLOG = {"NODE_ID": "a", "MEMBERS": MEMBERS, "DATA_DIR": str(directory)}
    return directory


IN_FIRST_BATCH = SECTOR_BYTES + 90  # of a segment, after its header
IN_FIRST_SLOT, IN_SECOND_SLOT = 20, SECTOR_BYTES + 88  # of the hard state, which has two slots


def flip(path, at):
    """Damage one byte. To do it again repairs the file."""
    with open(path, "r+b") as file:
        file.seek(at)
        byte = file.read(1)[0]
        file.seek(at)
        file.write(bytes([byte ^ 0x10]))


def names(directory):
    return sorted(path.name for path in directory.glob("*.segment"))


def test_verify_says_that_all_is_whole(directory):
    code, output = raft("check-integrity")
    assert code == 0
    assert "200 entries" in output
    assert "all intact" in output


def test_verify_names_file_offset_and_entries(directory):
    flip(directory / names(directory)[1], IN_FIRST_BATCH)
    code, output = raft("check-integrity")
    assert code == 1
    assert names(directory)[1] in output
    assert "raft repair" in output
    code, output = raft("check-integrity", "--json")
    report = json.loads(output)
    assert (code, report["ok"]) == (1, False)
    (finding,) = report["findings"]
    assert (finding["path"], finding["offset"]) == (str(directory / names(directory)[1]), 512)


def test_verify_works_beside_the_owner_and_on_a_copy(directory, tmp_path):
    storage = opened(directory, node_id="a")
    assert raft("check-integrity")[0] == 0
    storage.close()
    copy = tmp_path / "copy"
    copy.mkdir()
    for path in directory.iterdir():
        (copy / path.name).write_bytes(path.read_bytes())
    flip(copy / "hard_state", IN_SECOND_SLOT)
    assert raft("check-integrity", "--data-dir", os.fspath(copy))[0] == 1
    assert raft("check-integrity")[0] == 0


def test_verify_of_no_log_has_an_exit_code_of_its_own(directory, tmp_path):
    assert raft("check-integrity", "--data-dir", str(tmp_path / "none"))[0] == 2
    (tmp_path / "empty").mkdir()
    assert raft("check-integrity", "--data-dir", str(tmp_path / "empty"))[0] == 2


def test_repair_without_execute_changes_nothing(directory):
    flip(directory / names(directory)[1], IN_FIRST_BATCH)
    before = {path.name: path.read_bytes() for path in directory.iterdir() if path.name != "lock"}
    code, output = raft("repair", "--timeout", "0.1")
    assert code == 1
    lost_from = parse_segment_name(names(directory)[1])[1]
    assert f"entries {lost_from}-200" in output
    assert "No leader is reachable" in output
    assert "--execute" in output
    assert {path.name: path.read_bytes() for path in directory.iterdir() if path.name != "lock"} == before


def test_repair_cuts_the_log_and_keeps_the_damaged_file(directory):
    damaged_name = names(directory)[1]
    lost_from = parse_segment_name(damaged_name)[1]
    flip(directory / damaged_name, IN_FIRST_BATCH)
    damaged = (directory / damaged_name).read_bytes()
    code, output = raft("repair", "--execute", "--noinput", "--json")
    report = json.loads(output)
    assert (code, report["done"], report["cut_from"], report["promised_index"]) == (0, True, lost_from, 200)
    with open(os.path.join(report["aside"], damaged_name), "rb") as file:
        assert file.read() == damaged
    storage = opened(directory, node_id="a")
    assert storage.log.last_index == lost_from - 1
    assert storage.hard_state.load().recovery_id
    storage.close()
    assert raft("check-integrity")[0] == 0
    code, output = raft("repair")
    assert code == 0
    assert "is not damaged" in output
    assert "raft repair --database" in output
    assert "It will fetch them when you start it" in output


def test_repair_recreates_a_missing_log(directory):
    for name in names(directory):
        (directory / name).unlink()
    code, output = raft("repair", "--timeout", "0.1")
    assert code == 1
    assert "Lost here: the whole log from entry 1," in output
    assert raft("repair", "--execute", "--noinput")[0] == 0
    storage = opened(directory, node_id="a")
    assert (storage.log.last_index, bool(storage.hard_state.load().recovery_id)) == (0, True)
    storage.close()


def test_repair_fixes_a_damaged_term_and_vote(directory):
    flip(directory / "hard_state", IN_FIRST_SLOT)
    code, output = raft("repair", "--timeout", "0.1")
    assert code == 1
    assert "possibly a vote" in output
    assert raft("repair", "--execute", "--noinput")[0] == 0
    storage = opened(directory, node_id="a")
    assert storage.hard_state.load().current_term == 3
    assert storage.log.last_index == 200
    storage.close()


def test_repair_asks_first(directory, monkeypatch):
    flip(directory / "hard_state", IN_FIRST_SLOT)
    monkeypatch.setattr("builtins.input", lambda prompt: "no")
    with pytest.raises(CommandError, match="nothing was changed"):
        raft("repair", "--execute")
    assert raft("check-integrity")[0] == 1


def test_repair_names_a_way_out_if_it_cannot_fix_the_log(directory, settings):
    flip(directory / "metadata", 60)
    code, output = raft("repair", "--execute", "--noinput")
    assert code == 2
    assert "raft replace" in output
    flip(directory / "metadata", 60)  # the metadata is whole again
    flip(directory / names(directory)[0], IN_FIRST_BATCH)
    with override_settings(RAFTLOG={**settings.RAFTLOG, "MEMBERS": {"a": MEMBERS["a"]}}):
        code, output = raft("repair", "--execute", "--noinput")
    assert code == 2
    assert "No other node has the lost entries" in output
    assert raft("check-integrity")[0] == 1


def test_repair_gives_a_temporary_learner_its_own_advice(directory, settings):
    (directory / temporary.FILE_NAME).write_text(json.dumps({"node_id": "a", "address": MEMBERS["a"]}))
    settings.RAFTLOG = settings.RAFTLOG | {"MEMBERS": {"b": MEMBERS["b"]}}
    flip(directory / names(directory)[0], IN_FIRST_BATCH)
    code, output = raft("repair", "--execute", "--noinput")
    assert code == 0
    assert "raft run --temporary" in output
    assert "vote again" not in output
    flip(directory / "metadata", 60)
    code, output = raft("repair", "--execute", "--noinput")
    assert code == 2
    assert "raft run --temporary" in output
    assert "raft replace" not in output


def test_repair_goes_by_the_members_that_the_log_names(tmp_path, settings):
    """MEMBERS has only the first members, and a cluster may have begun with one."""
    directory = tmp_path / "raft"
    storage = opened(directory, node_id="a")
    servers = {node_id: Server(address, node_id * 32) for node_id, address in MEMBERS.items()}
    payload = encode_configuration(Configuration("c" * 32, servers, tuple(servers)))
    storage.log.append(EntryBatch(1, [Run(count=1, term=1, log_time=0)], [payload]))
    storage.log.append(batch(2, count=5))
    storage.log.sync()
    storage.close()
    settings.RAFTLOG = {"NODE_ID": "a", "MEMBERS": {"a": MEMBERS["a"]}, "DATA_DIR": str(directory)}
    flip(directory / "hard_state", IN_FIRST_SLOT)
    assert raft("repair", "--timeout", "0.1")[0] == 1


@pytest.mark.parametrize(("voters", "learners"), [("ab", ""), ("ab", "c"), ("a", "bc")])
def test_repair_is_refused_if_the_others_cannot_elect_a_leader(directory, voters, learners):
    """A repaired node does not vote until a leader has sent it the lost entries."""
    servers = {node_id: Server(MEMBERS[node_id], node_id * 32) for node_id in voters + learners}
    payload = encode_configuration(Configuration("c" * 32, servers, tuple(voters), learners=tuple(learners)))
    storage = opened(directory, node_id="a")
    storage.log.append(EntryBatch(201, [Run(count=1, term=3, log_time=1000)], [payload]))
    storage.log.sync()
    storage.close()
    flip(directory / names(directory)[1], IN_FIRST_BATCH)
    code, output = raft("repair", "--execute", "--noinput", "--json")
    report = json.loads(output)
    assert (code, report["done"]) == (2, False)
    assert "cannot elect a leader without a" in report["impossible"]
    assert raft("check-integrity")[0] == 1


def test_repair_refuses_a_directory_in_use(directory):
    storage = opened(directory, node_id="a")
    with pytest.raises(CommandError, match="Stop it first"):
        raft("repair")
    storage.close()


@pytest.mark.parametrize("name", ["db.sqlite3", "shop#2?.sqlite3"])
def test_database_check_finds_a_broken_reference(tmp_path, monkeypatch, name):
    path = tmp_path / name
    plain = sqlite3.connect(path)
    plain.executescript(
        "CREATE TABLE a (id INTEGER PRIMARY KEY); CREATE TABLE b (id INTEGER PRIMARY KEY, a_id REFERENCES a (id));"
        "INSERT INTO b VALUES (1, 1)"
    )
    plain.commit()
    plain.close()
    monkeypatch.setitem(connection.settings_dict, "NAME", str(path))
    _, problems = check_database("default", Output(io.StringIO()))
    assert problems == ["foreign_key_check: row 1 of b refers to a missing row of a"]


def test_from_peers_is_refused_without_database(directory):
    with pytest.raises(CommandError, match="--from-peers requires --database"):
        raft("repair", "--from-peers")
