"""The subcommands backup, restore, recover, init and leave: what they refuse, and their exit codes."""

import errno
import io
import json

import pytest
from django.core.management import CommandError, call_command
from django.test import override_settings

from raftlog.contrib.backups.subcommands import backup
from raftlog.exceptions.proposals import NodeUnavailable
from raftlog.exceptions.transport import HandshakeRefused, TransportError
from raftlog.management import confirm
from raftlog.management.raft import recover
from raftlog.operations.status.report import NodeStatus
from raftlog.raft.consensus.configuration import Configuration, Server, encode_configuration
from raftlog.raft.consensus.entries import NO_OP_PAYLOAD, EntryBatch, Run
from raftlog.raft.log.storage import open_storage
from raftlog.raft.transport import close_codes


def raft(*arguments):
    """(exit code, what was printed)"""
    output = io.StringIO()
    try:
        call_command("raft", *arguments, stdout=output)
    except SystemExit as exit_:
        return exit_.code, output.getvalue()
    return 0, output.getvalue()


@pytest.fixture
def settings_of(tmp_path):
    def settings_of(**keys):
        return override_settings(RAFTLOG={"NODE_ID": "a", "DATA_DIR": tmp_path / "raft", **keys})

    return settings_of


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        (["backup"], "Pass either FILE or --storage NAME"),
        (["backup", "x", "--storage", "y"], "but not both"),
        (["backup", "x", "--keep", "3"], "--keep requires"),
        (["backup", "--storage", "y", "--keep", "0"], "--keep requires"),
        (["backup", "--storage", "y", "--allow-stale"], "--allow-stale requires FILE"),
        (["backup", "x", "--list"], "--list requires --storage"),
        (["backup", "--storage", "y", "--show"], "--show requires FILE"),
        (["backup", "--storage", "none-such"], "STORAGES has no 'none-such'"),
        (["backup", "--verify", "/none/such"], "/none/such"),
        (["restore"], "Pass either FILE or --storage NAME"),
        (["restore", "x", "--to-index", "7"], "require --storage"),
        (["restore", "--storage", "none-such"], "STORAGES has no 'none-such'"),
        (["restore", "--storage", "default", "--to-time", "noon"], "--to-time noon"),
        (["recover"], "is not a node's data directory"),
        (["recover", "--rejoin"], "No input is available. Pass --noinput"),
        (["recover", "--rejoin", "--json"], "Cannot prompt with --json"),
        (["init"], "Pass --adopt"),
        (["leave"], "No input is available. Pass --noinput"),
    ],
)
def test_errors_name_the_wrong_or_missing_option(settings_of, monkeypatch, arguments, text):
    def nobody(question):
        raise EOFError

    monkeypatch.setattr("builtins.input", nobody)
    with settings_of(), pytest.raises(CommandError, match=text):
        raft(*arguments)


@pytest.mark.parametrize(
    "arguments", [["recover"], ["restore", "x"], ["init", "--adopt"], ["leave"]], ids=lambda arguments: arguments[0]
)
def test_subcommands_that_replace_data_refuse_a_running_node(settings_of, monkeypatch, arguments):
    monkeypatch.setattr(confirm, "is_listening", lambda settings: True)
    with settings_of(), pytest.raises(CommandError, match=r"This host's node \(a\) is running\. Stop it first"):
        raft(*arguments)


def test_backups_by_cron_are_made_by_the_leader_alone(settings_of, monkeypatch):
    monkeypatch.setattr(backup, "fetch_status", lambda settings: NodeStatus(role="follower"))
    with settings_of():
        code, output = raft("backup", "--storage", "default", "--if-leader", "--json")
    assert code == backup.NOT_LEADER == 3
    assert json.loads(output) == {"done": False, "node_id": "a"}


def directory_of(node_id, path, last_index):
    """Make the directory of a member of a cluster of five. Its log ends at `last_index`."""
    members = {name: Server(f"ws://127.0.0.1:{number}", name * 32) for number, name in enumerate("abcde", 1)}
    payload = encode_configuration(Configuration("c" * 32, members, tuple(members)))
    storage = open_storage(path, node_id=node_id, cluster="raftlog", new_incarnation=node_id * 32)
    storage.log.append(
        EntryBatch(1, [Run(count=last_index, term=2, log_time=1_000)], [payload] + [NO_OP_PAYLOAD] * (last_index - 1))
    )
    storage.log.sync()
    storage.set_cluster_id("c" * 32)
    storage.close()


def test_recover_chooses_the_survivor_with_the_newest_log(tmp_path):
    def settings(node_id):
        address = f"ws://127.0.0.1:{'abcde'.index(node_id) + 1}"
        return override_settings(RAFTLOG={"NODE_ID": node_id, "ADDRESS": address, "DATA_DIR": tmp_path / node_id})

    directory_of("a", tmp_path / "a", 9)
    directory_of("b", tmp_path / "b", 7)
    for name in "ab":
        with settings(name):
            (tmp_path / f"{name}.json").write_text(raft("recover", "--report")[1])
    with settings("b"), pytest.raises(CommandError, match=r"a is more up to date than b .* run this on a"):
        raft("recover", "--survivor", str(tmp_path / "a.json"))
    with settings("a"):
        _, shown = raft("recover", "--survivor", str(tmp_path / "b.json"))
        assert "on b:\n    python manage.py raft recover --rejoin\n    python manage.py raft run\n" in shown
        assert "on a:\n    python manage.py raft add b ws://127.0.0.1:2\n" in shown
        code, output = raft("recover", "--survivor", str(tmp_path / "b.json"), "--execute", "--noinput", "--json")
        answer = json.loads(output)
        assert (code, answer["done"], answer["lost"], answer["may_lose"]) == (0, True, ["c", "d", "e"], True)
        with pytest.raises(CommandError, match="b has cluster_id"):
            raft("recover", "--survivor", str(tmp_path / "b.json"))


@pytest.mark.parametrize(
    ("error", "text"),
    [
        (None, r"c is not gone: it responds at ws://127\.0\.0\.1:9"),
        (HandshakeRefused(close_codes.TIMEOUT, "no answer"), "c may not be gone: no answer"),
        (TransportError("the connection was lost"), "c may not be gone"),
        (TransportError("Connection refused, timed out"), "c may not be gone"),
        (OSError(errno.EMFILE, "Too many open files"), "c may not be gone"),
    ],
)
def test_a_member_that_is_there_at_a_new_address_is_not_taken_for_lost(tmp_path, monkeypatch, error, text):
    """All hosts have new addresses. The log still has the old ones, and the settings have the new ones."""
    members = {"a": "ws://127.0.0.1:1", "c": "ws://127.0.0.1:9"}

    def fetch_status(settings, address, timeout):
        if address != members["c"]:
            raise NodeUnavailable("reworded") from ConnectionRefusedError()
        if error:
            raise NodeUnavailable(str(error)) from error
        return NodeStatus(node_id="c", cluster_id="c" * 32)

    monkeypatch.setattr(recover, "fetch_status", fetch_status)
    directory_of("a", tmp_path / "a", 9)
    keys = {"NODE_ID": "a", "DATA_DIR": tmp_path / "a", "MEMBERS": members}
    with (
        override_settings(RAFTLOG=keys),
        pytest.raises(CommandError, match=text),
    ):
        raft("recover", "--execute", "--noinput")
