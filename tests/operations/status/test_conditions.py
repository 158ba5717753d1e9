"""Each condition of a node has a name, a text, and commands that fix it. With most of them the node is not up."""

import errno
import io
import re
import shlex
import socket
import ssl
import threading
from pathlib import Path

import msgspec
import pytest
from django.core.management import CommandError
from msgspec.structs import replace
from rich.console import Console

from raftlog import conf
from raftlog.exceptions.transport import HandshakeRefused, TlsFailed, TransportError
from raftlog.management.commands.raft import Command
from raftlog.management.output import Output, render_condition
from raftlog.management.raft.status import show
from raftlog.operations.recovery.found_restores import FoundRestore
from raftlog.operations.status.collect import collect
from raftlog.operations.status.conditions import CONDITIONS, STOP, describe_condition
from raftlog.operations.status.report import HeldEntry, NodeStatus
from raftlog.operations.status.sentences import health, sentence
from raftlog.raft.consensus.configuration import Configuration, Server, encode_configuration
from raftlog.raft.consensus.entries import EntryBatch, Run
from raftlog.raft.log.data_directory import LastEnd, forget_last_end, write_last_end
from raftlog.raft.log.storage import open_storage
from raftlog.raft.server.problems import Problem, ProblemCode, WarningCode
from raftlog.raft.transport import close_codes
from raftlog.raft.transport.connection_failures import failure_of
from raftlog.utils import clock
from tests.operations.status.reports import (
    ADDRESSES,
    ALL_CONDITIONS,
    CONFIGURATION,
    REFUSED,
    WAITING_NODE,
    report_of,
    settings,
    status,
)


def steps_of(condition):
    return [f"{step['on']}$ {step['run'].removeprefix('python manage.py raft ')}" for step in condition.steps]


RUN = ["c$ run"]
RESTART = [f"c$ {STOP}", "c$ run"]
DIVERGED = Problem("diverged", "this node's database has diverged since entry 5")
NO_LEADER = Problem("no_leader", "no leader is known")
REPLACED = FoundRestore("a", "old", "new").as_problem()
HANGS = HandshakeRefused(close_codes.TIMEOUT, "no answer within the time limit")
WRONG_SECRET = HandshakeRefused(close_codes.WRONG_SECRET, "wrong secret")
TIMED_OUT = TimeoutError("timed out")
# Words that once decided about the condition. Each problem and each error below has all of them, or none.
TEXTS = ["", "no leader is known: the disk is full, timed out, no answer, certificate, kill -CONT 1 (close code 4401)"]


def reporting(*codes, **fields):
    return lambda text: {"problems": [Problem(code, text, fields) for code in codes]}


@pytest.mark.parametrize("text", TEXTS, ids=["no text", "misleading text"])
@pytest.mark.parametrize(
    ("answer", "name", "steps"),
    [
        (lambda text: OSError(errno.ECONNREFUSED, text), "unreachable", RUN),
        (TransportError, "unreachable", RUN),
        (lambda text: HandshakeRefused(close_codes.TIMEOUT, text), "hangs", RESTART),
        (TimeoutError, "no_route", ["c$ status"]),
        (lambda text: OSError(errno.EHOSTUNREACH, text), "no_route", ["c$ status"]),
        (lambda text: socket.gaierror(socket.EAI_NONAME, text), "no_route", ["c$ status"]),
        (lambda text: ssl.SSLError(1, text), "wrong_certificate", RESTART),
        (TlsFailed, "wrong_certificate", RESTART),
        (lambda text: HandshakeRefused(close_codes.WRONG_SECRET, text), "wrong_secret", RESTART),
        (lambda text: HandshakeRefused(close_codes.WRONG_CLUSTER, text), "wrong_name", RESTART),
        (status("a"), "wrong_node", RESTART),
        ({"cluster_id": "", "incarnation": "new"}, "emptied", ["b$ replace c ws://h:3"]),
        ({"cluster_id": "bad"}, "other_cluster", [f"c$ {STOP}", "c$ recover --rejoin", "c$ run", "b$ add c ws://h:3"]),
        (
            lambda text: {"problems": [replace(REPLACED, text=text)]},
            "cluster_replaced",
            [f"c$ {STOP}", "c$ recover --rejoin", "c$ run", "a$ add c ws://h:3"],
        ),
        (reporting("disk_full"), "disk_full", []),
        (reporting("database_full"), "database_full", []),
        (reporting("disk_stalled"), "disk_stalled", []),
        (reporting("log_damaged"), "log_damaged", [f"c$ {STOP}", "c$ repair --execute", "c$ run"]),
        (reporting("repairing"), "repairing", []),
        (reporting("diverged", "no_leader"), "diverged", [f"c$ {STOP}", "c$ repair --database", "c$ run"]),
        (reporting("unknown_entry", "unknown_entry"), "unknown_entry", RESTART),
        (reporting("write_lock_held", pid="12"), "write_lock_held", ["c$ kill -CONT 12"]),
        (reporting("database_damaged"), "database_damaged", [f"c$ {STOP}", "c$ repair --database", "c$ run"]),
        (reporting("apply_fails"), "apply_fails", []),
        (
            lambda text: reporting("apply_fails")(text) | {"held_entry": HeldEntry(9, text, "old")},
            "entry_held",
            [f"c$ {STOP}", "c$ restore --storage NAME --cluster-id old --to-index 8 --replace", "c$ run"],
        ),
        (reporting("no_leader"), "cut_off", []),
        (reporting("of a later release"), "problem", []),
    ],
    ids=lambda value: value if isinstance(value, str) and value in CONDITIONS else "",
)
def test_a_node_with_this_condition_is_not_up_whatever_its_wording(answer, name, steps, text):
    answer = answer(text) if callable(answer) else answer
    answer = status("c", **answer) if isinstance(answer, dict) and "node_id" not in answer else answer
    report = report_of(settings(), a=status("a"), b=status("b", role="leader"), c=answer)
    first = next(condition for condition in report.conditions if condition.name == name)
    assert (first.node_id, steps_of(first)) == ("c", steps)
    assert (report.voters_up, report.exit_code) == (2, 0)
    assert health(report) == "2 of 3 up; none may fail."
    assert [row.up for row in report.members] == [True, True, False]


def test_each_problem_has_a_condition():
    assert {*ProblemCode, *WarningCode} - set(CONDITIONS) == {ProblemCode.NO_LEADER}


def test_the_exit_code_is_1_if_a_majority_writes_but_is_not_up():
    diverged = {"problems": [DIVERGED]}
    report = report_of(settings(), a=status("a", **diverged), b=status("b", role="leader"), c=status("c", **diverged))
    assert (report.exit_code, health(report)) == (
        1,
        "1 of 3 up: writes still succeed, but fix the others before one more fails.",
    )


def test_a_diverged_database_is_reported_once_and_by_its_peers_only_while_its_node_is_silent():
    peers = {
        "a": status(
            "a",
            warnings=[{"code": "may_differ", "text": "a row differs on c", "fields": {"peer": "c"}}],
        ),
        "b": status("b", role="leader"),
    }
    report = report_of(settings(), **peers, c=status("c", problems=[DIVERGED]))
    assert [(each.node_id, each.name) for each in report.conditions] == [("c", "diverged")]
    assert "may_differ" in [each.name for each in report_of(settings(), **peers).conditions]


def test_a_cluster_whose_databases_have_all_diverged_starts_over_with_one_of_them():
    diverged = {"problems": [DIVERGED], "warnings": [{"code": "may_differ", "text": "c: diverged, too"}]}
    report = report_of(
        settings(), a=status("a", **diverged), b=status("b", role="leader", **diverged), c=status("c", **diverged)
    )
    (condition,) = report.conditions
    assert (condition.name, steps_of(condition)) == ("all_diverged", [f"b$ {STOP}", "b$ init --adopt", "b$ run"])
    assert health(report) == "0 of 3 up: fix the problems below."


def test_a_refused_host_without_a_leader_has_the_wrong_secret():
    report = report_of(settings(NODE_ID="c"), a=WRONG_SECRET, c=status("c", leader_id=""))
    assert [each.node_id for each in report.conditions if each.name == "wrong_secret"] == ["c"]


@pytest.mark.parametrize("here", ["b", "c"])
def test_both_sides_name_the_host_with_the_wrong_secret(here):
    answers = {"c": status("c", leader_id="")} if here == "c" else {"b": status("b", role="leader"), "a": status("a")}
    report = report_of(settings(NODE_ID=here), **(dict.fromkeys("abc", WRONG_SECRET) | answers))
    assert [each.node_id for each in report.conditions if each.name == "wrong_secret"] == ["c"]
    assert "no_majority" not in [each.name for each in report.conditions]  # nobody is gone


def test_a_node_that_waits_to_be_added_is_shown_with_the_command_that_adds_it():
    alone = status("d", cluster_id="", members={}, configuration=CONFIGURATION | {"voters": []}, leader_id="")
    report = report_of(settings(**WAITING_NODE), d=alone, a=status("a"), b=status("b", role="leader"), c=status("c"))
    (waits,) = report.conditions
    assert (waits.name, steps_of(waits)) == ("waits_to_be_added", ["b$ add d ws://h:4"])
    assert health(report) == "3 of 3 up; one more may fail."


def test_a_node_that_does_not_run_is_shown_with_the_reason_in_its_directory(tmp_path):
    write_last_end(tmp_path, LastEnd("log_lost", "LogLost: the log ends at 0"))
    here = settings(NODE_ID="c", DATA_DIR=str(tmp_path))
    report = report_of(here, a=status("a"), b=status("b", role="leader"))
    (down,) = report.conditions
    assert (down.name, steps_of(down)) == ("log_lost", ["c$ recover --rejoin", "c$ run", "b$ replace c ws://h:3"])
    assert "the log ends at 0" in down.text
    write_last_end(tmp_path, LastEnd("of a later version", "something new"))
    assert [each.name for each in report_of(here, b=status("b")).conditions][-2:] == ["ended", "no_majority"]
    write_last_end(tmp_path, LastEnd("removed", "it was removed from the cluster"))
    report = report_of(
        settings(**WAITING_NODE, DATA_DIR=str(tmp_path)), a=status("a"), b=status("b", role="leader"), c=status("c")
    )
    assert steps_of(report.conditions[0]) == ["d$ recover --rejoin", "d$ run", "b$ add d ws://h:4"]
    forget_last_end(tmp_path)
    assert report_of(here, a=status("a"), b=status("b", role="leader")).conditions[0].name == "unreachable"


def test_a_voter_with_a_wrong_clock_is_up_and_named_with_what_sets_it():
    leader = status("b", role="leader")
    leader["members"]["c"] |= {"clock_error": -3600.2, "has_wrong_clock": True}
    leader["members"]["a"] |= {"clock_error": 0.2, "has_wrong_clock": False}
    report = report_of(settings(), a=status("a"), b=leader, c=status("c"))
    (wrong,) = report.conditions
    assert (wrong.name, wrong.node_id, report.voters_up) == ("wrong_clock", "c", 3)
    assert wrong.text == "has a clock that is 60 minutes behind the median of the voters' clocks"
    assert steps_of(wrong) == ["c$ timedatectl set-ntp true"]


def test_a_member_that_runs_twice_is_shown_with_both_processes():
    leader = status("b", role="leader")
    leader["members"]["c"] |= {"runs": ["process 1 on x", "process 1 on y"]}
    (twice,) = report_of(settings(), a=status("a"), b=leader, c=status("c")).conditions
    assert twice.name == "runs_twice"
    assert "process 1 on x and process 1 on y" in twice.text
    assert steps_of(twice) == [f"the copy of c$ {STOP}", "the copy of c$ recover --rejoin"]


def test_a_lost_majority_is_shown_with_the_commands_that_recover_the_cluster():
    report = report_of(settings(), a=status("a", leader_id="", problems=[NO_LEADER]))
    assert [each.name for each in report.conditions] == ["unreachable", "unreachable", "no_majority"]
    assert steps_of(report.conditions[-1]) == [f"a$ {STOP}", "a$ recover --execute", "a$ run"]


@pytest.mark.parametrize("error", [TIMED_OUT, REFUSED])
def test_a_node_that_another_host_reaches_is_partitioned_and_is_not_to_be_started(error):
    reaches = {"a": {"b": None, "c": failure_of(error)}, "b": {"a": None, "c": None}}
    report = report_of(settings(), reaches, a=status("a"), b=status("b", role="leader"), c=error)
    assert [(each.name, each.node_id, each.steps) for each in report.conditions] == [("partitioned", "c", [])]
    show(report, Output(text := io.StringIO()))
    assert re.search(r"from a +– +ok +(no route|refused)\nfrom b +ok +– +ok\n", text.getvalue())


def test_a_partition_between_two_other_hosts_is_shown():
    reaches = {"a": {"b": None, "c": None}, "b": {"a": None, "c": None}, "c": {"a": None, "b": failure_of(TIMED_OUT)}}
    report = report_of(settings(), reaches, a=status("a", role="leader"), b=status("b"), c=status("c"))
    assert [(each.node_id, each.text) for each in report.conditions] == [
        ("b", "is running, but cannot be reached from c (timed out)")
    ]


def test_a_host_whose_certificate_all_refuse_blames_itself_and_offers_no_recovery():
    refused = ssl.SSLError(1, "tlsv1 alert unknown ca")
    report = report_of(settings(), a=status("a", leader_id=""), b=refused, c=refused)
    assert [(each.name, each.node_id) for each in report.conditions] == [("wrong_certificate", "a")]


def test_no_recovery_is_offered_while_a_node_only_hangs():
    report = report_of(settings(), a=status("a", leader_id=""), b=HANGS)
    assert [each.name for each in report.conditions] == ["hangs", "unreachable"]
    assert "no majority" in health(report)


def test_a_node_is_asked_at_each_of_its_known_addresses(monkeypatch):
    """The log has the members' old addresses, and the settings have the new ones."""
    old = status("a", leader_id="")
    for member in old["members"].values():
        member["address"] += "9"
    report = report_of(settings(), a=old, b=status("b", members=old["members"]), c=status("c", members=old["members"]))
    assert [row.address for row in report.members] == list(ADDRESSES.values())
    assert {each.name for each in report.conditions} == {"moved", "election"}


def test_the_directory_names_the_members_while_the_local_node_is_down(tmp_path):
    """MEMBERS in the settings names only the first members."""
    servers = {node_id: Server(ADDRESSES[node_id], node_id * 32) for node_id in "bc"}
    entry = encode_configuration(Configuration("f" * 32, servers, ("b", "c")))
    storage = open_storage(tmp_path, node_id="b", cluster="raftlog", new_incarnation="b" * 32, segment_bytes=1 << 16)
    storage.log.append(EntryBatch(1, [Run(count=1, term=1, log_time=1)], [entry]))
    storage.log.sync()
    storage.close()
    members = {"a": "ws://h:8", "b": ADDRESSES["b"]}
    report = report_of(settings(NODE_ID="b", MEMBERS=members, DATA_DIR=str(tmp_path)))
    assert [row.node_id for row in report.members] == ["b", "c"]
    assert (report.voters, report.exit_code) == (2, 2)


def test_a_member_that_only_the_leader_knows_is_asked():
    old = status("a", role="follower")
    del old["members"]["c"]
    report = report_of(settings(), a=old, b=status("b", role="leader"), c=status("c"))
    assert report.voters_up == 3


@pytest.mark.slow
@pytest.mark.parametrize("name", ALL_CONDITIONS)
def test_each_command_of_a_condition_exists_and_has_its_own_line(name):
    fields = {"pid": 12, "index": 9, "restore_options": "--storage backups"}
    found = describe_condition(name, "c", address="ws://h:3", member="a", detail="x", catalog=ALL_CONDITIONS, **fields)
    text = io.StringIO()
    report = report_of(settings(), a=status("a"), b=status("b", role="leader"), c=status("c"))
    show(replace(report, conditions=[found]), Output(text))
    for step in found.steps:
        printed = [line.strip() for line in text.getvalue().splitlines()]
        assert (f"# {STOP}" if step["run"] == STOP else step["run"]) in printed
        if step["run"].startswith("python "):
            words = shlex.split(step["run"])
            assert words[:3] == ["python", "manage.py", "raft"]
            try:
                Command().create_parser("manage.py", "raft").parse_args(words[3:])
            except CommandError as error:
                raise AssertionError(step["run"]) from error


def test_a_narrow_terminal_does_not_break_a_command():
    output = Output(io.StringIO())
    output.console = Console(file=output.stream, width=80, force_terminal=True, color_system=None)
    address = "ws://a-host-with-a-long-name.somewhere.internal.example.org:8000"
    output.show(render_condition(describe_condition("waits_to_be_added", "d", member="a", address=address)))
    assert f"    python manage.py raft add d {address}" in output.stream.getvalue().splitlines()


def test_status_shows_each_database_release_and_warns_if_they_differ():
    old, new = {"database": "SQLite 3.40.1"}, {"database": "SQLite 3.53.4"}
    answers = {"a": status("a", **old), "b": status("b", role="leader", **old), "c": status("c")}
    assert "mixed_releases" not in [each.name for each in report_of(settings(), **answers).conditions]
    report = report_of(settings(), **answers | {"c": status("c", **new)})
    (condition,) = report.conditions
    assert condition.text.endswith("a has SQLite 3.40.1, b has SQLite 3.40.1, c has SQLite 3.53.4.")
    assert report.voters_up == 3
    output = Output(io.StringIO())
    show(report, output, is_verbose=True)
    assert "SQLite 3.40.1 on a, b\nSQLite 3.53.4 on c\n" in output.stream.getvalue()


@pytest.mark.parts
def test_the_reference_lists_the_conditions_with_which_a_voter_is_up():
    page = (Path(__file__).parents[3] / "docs/reference/management.md").read_text()
    section = page.partition("## What `raft status` says is wrong")[2].partition("\n## ")[0]
    not_up, _, rest = section.partition("A voter still counts as up")
    up, _, of_cluster = rest.partition("The conditions ")
    names = [set(re.findall(r"`(\w+)`", part)) & set(ALL_CONDITIONS) for part in (not_up, up, of_cluster)]
    assert set.union(*names) == set(ALL_CONDITIONS)
    assert names[1] == {name for name, condition in ALL_CONDITIONS.items() if condition.is_up} - names[2]


def test_a_single_voter_without_a_node_process_has_no_condition():
    report = report_of(conf.load_settings({"NODE_ID": "a"}))
    assert report.conditions == []
    assert "none is needed" in sentence(report)
    assert health(report) == "The only member accepts writes, and no other host has a copy."


@pytest.mark.parts
@pytest.mark.parametrize("interval", ["BACKUP_INTERVAL", "ARCHIVE_INTERVAL"])
def test_a_single_voter_needs_a_node_process_for_its_scheduled_backups(interval):
    report = report_of(conf.load_settings({"NODE_ID": "a", "BACKUP_STORAGE": "backups", interval: 60}))
    assert "none is needed" not in sentence(report)
    [condition] = report.conditions
    assert (condition.name, steps_of(condition), report.exit_code) == ("backups_stopped", ["a$ run"], 2)


def test_the_report_does_not_wait_for_a_question_that_hangs():
    """A query to a silent DNS server hangs like this. No time limit of raftlog ends it."""
    asked_at, release = clock.monotonic(), threading.Event()

    def ask(address):
        if address == ADDRESSES["c"]:
            release.wait(30)
        return msgspec.convert(status("b", role="leader") if address == ADDRESSES["b"] else status("a"), NodeStatus)

    report = collect(settings(), ask, timeout=0.1)
    release.set()
    assert clock.monotonic() - asked_at < 10
    assert [each.name for each in report.conditions] == ["hangs"]


def test_a_replaced_cluster_does_not_advise_emptying_the_restored_host():
    old = {"problems": [REPLACED], "current_term": 99}
    report = report_of(settings(), a=status("a", cluster_id="new"), b=status("b", **old), c=status("c", **old))
    steps = [step for condition in report.conditions for step in steps_of(condition)]
    assert [step for step in steps if "--rejoin" in step] == ["b$ recover --rejoin", "c$ recover --rejoin"]


def test_a_drill_does_not_advise_emptying_the_hosts_of_production():
    drill = status("a", role="leader", cluster_id="drill-1", current_term=99)
    drill["members"] = {"a": drill["members"]["a"]}
    report = report_of(settings(), a=drill, b=status("b", role="leader"), c=status("c"))
    assert [row.node_id for row in report.members] == ["a"]


@pytest.mark.parametrize(
    ("count", "texts"), [(4, []), (5, ["5 in the last hour, probably because the disks are slow."])]
)
def test_frequent_elections_are_a_warning_that_names_the_likely_cause(count, texts):
    silence = {"silence": count}
    leader = status("b", role="leader", elections={"slow_disk": count})
    report = report_of(settings(), a=status("a", elections=silence), b=leader, c=status("c", elections=silence))
    found = [each.text.partition(": ")[2] for each in report.conditions if each.name == "frequent_elections"]
    assert (found, report.exit_code, report.voters_up) == (texts, 0, 3)


@pytest.mark.parametrize("code", ["failed_calls", "schedule_suspended", "slow_command", "databases_differ", "drill"])
def test_a_warning_about_the_cluster_is_reported_once_and_names_no_member(code):
    warnings = [{"code": code, "text": "something is wrong"}]
    leader = status("b", role="leader", warnings=warnings)
    report = report_of(settings(), a=status("a", warnings=warnings), b=leader, c=status("c"))
    assert [(each.name, each.node_id, each.text) for each in report.conditions] == [(code, "", "Something is wrong.")]
    assert (report.voters_up, report.exit_code) == (3, 0)


def test_the_json_has_null_for_what_a_member_that_is_down_would_report():
    a, _, c = report_of(settings(), a=status("a"), b=status("b", role="leader")).as_data()["members"]
    assert (a["role"], a["last_index"], a["problems"]) == ("follower", 0, [])
    assert (c["node_id"], c["role"], c["last_index"], c["problems"]) == ("c", None, None, None)
