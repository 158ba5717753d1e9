"""`manage.py raft`: the subcommands are found, teach with --help, and end with exit codes that scripts can use."""

import json
import os
import socket
import sqlite3
import subprocess
import sys
from importlib import import_module
from pathlib import Path

import pytest
from django.core.management import CommandError
from django.core.management.base import SystemCheckError
from django.db import DatabaseError, OperationalError
from django.test import override_settings

from raftlog import conf
from raftlog.exceptions.proposals import NodeUnavailable
from raftlog.exceptions.storage import DatabaseExchanged, DirectoryInUse, IdentityMismatch, LogLost
from raftlog.exceptions.transport import AddressInUse, HandshakeRefused
from raftlog.management.commands.raft import Command, find_subcommands, help_of
from raftlog.management.raft import add, check_host, run, status
from raftlog.operations.status.report import NodeStatus
from raftlog.raft.log.data_directory import damaged, read_last_end
from tests.management.running import MEMBERS, raft

ROOT = Path(__file__).parents[2]


@pytest.mark.slow
@pytest.mark.parametrize("name", find_subcommands())
def test_each_subcommand_has_help_with_its_exit_codes(name):
    parser = Command().create_parser("manage.py", "raft")
    with pytest.raises(SystemExit) as ended:
        parser.parse_args([name, "--help"])
    assert ended.value.code == 0
    summary, details = help_of(import_module(find_subcommands()[name]).__doc__)
    assert summary.endswith(".")
    assert "exit codes:" in details
    assert {"run", "status", "singleton", "check-host"} <= find_subcommands().keys()


def test_raft_without_a_subcommand_lists_all_subcommands():
    code, output = raft()
    assert code == 0
    lines = [line.strip() for line in output.splitlines()]
    assert [line.split()[0] for line in lines[:2]] == ["Everyday:", "status"]
    for name, module in find_subcommands().items():
        summary, _ = help_of(import_module(module).__doc__)
        assert [line.split(maxsplit=1)[1] for line in lines if line.startswith(f"{name} ")] == [summary]


@pytest.mark.parametrize(
    ("arguments", "loaded"),
    [
        (["status", "--help"], ["status"]),
        (["--verbosity", "0", "status", "--help"], ["status"]),
        pytest.param(["singleton", "--help"], ["singleton"], marks=pytest.mark.parts),
        (["stat"], []),
        (["-h"], []),
    ],
)
def test_a_command_line_loads_only_the_subcommand_that_it_names(arguments, loaded, capsys):
    command = Command()
    with pytest.raises(SystemExit):
        command.run_from_argv(["manage.py", "raft", *arguments])
    assert list(command.subcommands) == loaded
    assert ("exit codes:" if loaded else "check-replicas") in "".join(capsys.readouterr())


LOADED = """
import importlib, json, sys, django
django.setup()
from raftlog.management.commands.raft import find_subcommands
for name in sys.argv[1:]:
    importlib.import_module(find_subcommands()[name])
    print(json.dumps([name, list(sys.modules)]))
"""
NODE = {"raftlog.raft.server.server", "channels", "daphne", "twisted", "prometheus_client"}
READ_OR_WRITE_BACKUPS = {"backup", "check-host", "init", "leave", "recover", "repair", "restore"}


@pytest.mark.slow
def test_a_subcommand_imports_only_what_it_uses():
    """Only `run` loads a node. Those that send requests to one do not even load the consensus module."""
    names = sorted(find_subcommands().keys() - {"run"}, key=READ_OR_WRITE_BACKUPS.__contains__)
    environment = os.environ | {"DJANGO_SETTINGS_MODULE": "raftlog.testing.node_settings"}
    output = subprocess.check_output([sys.executable, "-c", LOADED, *names], cwd=ROOT, env=environment, timeout=60)
    loaded = dict(map(json.loads, output.splitlines()))
    for name in names:
        unused = (
            NODE
            if name in READ_OR_WRITE_BACKUPS
            else {
                *NODE,
                "raftlog.contrib.backups.restore",
                "raftlog.contrib.backups.make",
                "raftlog.raft.consensus.raft",
            }
        )
        assert unused.intersection(loaded[name]) == set(), f"raft {name}"


# run


@pytest.fixture
def started(monkeypatch):
    """run_node does not run: it says that it is ready, and notes its settings."""
    started = []

    def run_node(settings, application, requests, launch, *, on_ready, on_waiting):
        started.append((settings, application))
        on_ready()
        return 0

    monkeypatch.setattr(run, "run_node", run_node)
    # The suite's own database has a stock ENGINE, and is in memory.
    with override_settings(SILENCED_SYSTEM_CHECKS=["raftlog.E012", "raftlog.E024", "raftlog.W002"]):
        yield started


NODE_A = {"NODE_ID": "a", "MEMBERS": MEMBERS}


@override_settings(RAFTLOG=NODE_A)
def test_run_prints_its_node_and_its_address(started):
    code, output = raft("run", "--bind", "0.0.0.0:9000")
    assert code == 0
    assert started[0][0].bind == ("0.0.0.0", 9000)
    assert "node a of cluster raftlog" in output
    assert "listening on 0.0.0.0:9000, reached at ws://127.0.0.1:1001" in output


@override_settings(RAFTLOG=NODE_A)
def test_the_exit_code_of_the_node_is_that_of_run(monkeypatch, started):
    monkeypatch.setattr(run, "run_node", lambda *args, **options: 2)
    assert raft("run")[0] == 2


@override_settings(RAFTLOG=NODE_A)
def test_an_error_at_the_start_is_printed(monkeypatch, started):
    def run_node(*args, **options):
        raise DirectoryInUse("the directory is used by process 17")

    monkeypatch.setattr(run, "run_node", run_node)
    with pytest.raises(CommandError, match="the directory is used by process 17"):
        raft("run")


def damaged_database():
    raw = sqlite3.connect(":memory:")
    try:
        raw.deserialize(bytes(512))
        raw.execute("SELECT * FROM sqlite_master")
    except sqlite3.DatabaseError as cause:
        error = DatabaseError(str(cause))
        error.__cause__ = cause
        return error
    finally:
        raw.close()


@pytest.mark.parametrize(
    ("error", "condition"),
    [
        (AddressInUse("cannot listen"), "address_in_use"),
        (LogLost("ends at 0"), "log_lost"),
        (damaged("/raft/metadata", "wrong checksum"), "log_lost"),
        (damaged("/raft/log-1", "wrong checksum"), "log_unusable"),
        (DatabaseExchanged("of another cluster"), "database_unusable"),
        (damaged_database(), "database_unusable"),
        (OperationalError("connection refused"), "ended"),
        (IdentityMismatch("of node b"), "wrong_directory"),
    ],
    ids=lambda value: value if isinstance(value, str) else type(value).__name__,
)
def test_an_error_at_the_start_is_kept_for_raft_status(monkeypatch, started, tmp_path, error, condition):
    def run_node(*args, **options):
        raise error

    monkeypatch.setattr(run, "run_node", run_node)
    with override_settings(RAFTLOG=NODE_A | {"DATA_DIR": tmp_path}), pytest.raises(CommandError):
        raft("run")
    end = read_last_end(tmp_path)
    assert (end.condition, end.reason) == (condition, f"{type(error).__name__}: {error}")


@override_settings(RAFTLOG={"NODEID": "a"})
def test_run_refuses_wrong_settings_by_key(started):
    with pytest.raises(SystemCheckError, match="NODEID"):
        raft("run")
    assert started == []


@override_settings(RAFTLOG=NODE_A)
def test_a_bind_that_cannot_be_understood_is_refused(started):
    with pytest.raises(CommandError, match="--bind x:y: the port must be"):
        raft("run", "--bind", "x:y")


@override_settings(ASGI_APPLICATION="raftlog.management.commands.raft.find_subcommands")
def test_the_projects_own_application_is_served():
    assert run.site_application() is find_subcommands


@pytest.mark.processes
def test_run_refuses_the_stock_engine(tmp_path):
    environment = os.environ | {
        "DJANGO_SETTINGS_MODULE": "tests.processes.stock_settings",
        "RAFTLOG_DATA_DIR": str(tmp_path),
    }
    done = subprocess.run(
        [sys.executable, "manage.py", "raft", "run"],
        cwd=ROOT, env=environment, capture_output=True, text=True, timeout=60, check=False,
    )  # fmt: skip
    assert done.returncode == 1
    assert "raftlog.E024" in done.stderr
    assert "Set its ENGINE to 'raftlog.backends.sqlite3'" in done.stderr


# status


@override_settings(RAFTLOG={"NODE_ID": "a", "MEMBERS": MEMBERS})
def test_status_asks_the_local_node_and_every_member_within_the_timeout(monkeypatch):
    asked = []

    def fetch_status(settings, target=None, timeout=2.0):
        asked.append((target, timeout))
        raise NodeUnavailable("down")

    monkeypatch.setattr(status, "fetch_status", fetch_status)
    code, output = raft("status", "--timeout", "0.5")
    assert code == 2
    assert sorted(asked, key=str) == sorted([(None, 0.5), *((address, 0.5) for address in MEMBERS.values())], key=str)
    assert "No member answers" in output
    code, output = raft("status", "--json")
    assert (code, json.loads(output)["exit_code"]) == (2, 2)


@override_settings(RAFTLOG={"NODE": "a"})
def test_status_names_wrong_settings():
    with pytest.raises(CommandError, match="NODE_ID"):
        raft("status")


# add


def test_nodes_to_add_come_in_pairs():
    assert add.pairs(["d", "ws://d:1", "e", "ws://e:1"]) == {"d": "ws://d:1", "e": "ws://e:1"}
    with pytest.raises(CommandError, match="e has no address"):
        add.pairs(["d", "ws://d:1", "e"])
    with pytest.raises(CommandError, match="listed twice"):
        add.pairs(["d", "ws://d:1", "d", "ws://e:1"])


# check-host


@pytest.fixture
def settings(tmp_path):
    return conf.load_settings({"NODE_ID": "a", "MEMBERS": MEMBERS, "DATA_DIR": tmp_path / "raft"})


def test_a_directory_that_can_be_made_is_fine_and_a_file_in_its_place_is_not(settings, tmp_path):
    assert check_host.directory_row(settings)[1:] == ("ok", f"{tmp_path / 'raft'} will be created")
    (tmp_path / "raft").write_text("")
    assert check_host.directory_row(settings)[1] == "failed"


def test_a_port_in_use_by_another_process_is_named(settings, monkeypatch):
    def fetch_status(*args, **options):
        raise NodeUnavailable("no socket")

    monkeypatch.setattr(check_host, "fetch_status", fetch_status)
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        listener.listen()
        port = listener.getsockname()[1]
        taken = conf.load_settings({"ADDRESS": f"ws://127.0.0.1:{port}"})
        assert check_host.port_row(taken)[1] == "failed"
        monkeypatch.setattr(check_host, "fetch_status", lambda *args, **options: {})
        assert "this host's node is running" in check_host.port_row(taken)[2]


def test_peers_that_are_down_are_warnings_and_a_wrong_one_fails(settings):
    def ask(address):
        if address == MEMBERS["b"]:
            return NodeStatus(node_id="x", role="follower")
        raise HandshakeRefused(4401, "wrong secret key")

    rows = {row[0]: row for row in check_host.peer_rows(settings, ask)}
    assert rows["peer b"][1] == "failed"
    assert "is node x" in rows["peer b"][2]
    assert rows["peer c"][1] == "warning"
    assert "wrong secret key" in rows["peer c"][2]
    assert "peer a" not in rows


@override_settings(RAFTLOG={"NODEID": "a"})
def test_check_stops_at_wrong_settings_and_fails():
    code, output = raft("check-host", "--json")
    assert code == 1
    found = json.loads(output)
    assert not found["ok"]
    assert "raftlog.E002" in [row["what"] for row in found["checks"]]
