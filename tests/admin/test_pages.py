"""The admin's pages share the nodes' answers, read the log in parts, and record each change in the history."""

import itertools
import threading
from types import SimpleNamespace

import pytest
from django.db import OperationalError
from django.urls import clear_script_prefix, set_script_prefix
from msgspec.structs import replace

from raftlog.commands.values import codec
from raftlog.exceptions.proposals import ConfigurationChangeRefused
from raftlog.management.raft.status import size
from raftlog.operations.inspection import read_log
from raftlog.operations.inspection.entries import ALL_VALUES
from raftlog.operations.inspection.read_log import Reader
from raftlog.operations.inspection.requests import ElectionEvent
from raftlog.operations.status.report import ClusterReport, MemberReport, MemberStatus
from raftlog.raft.consensus.configuration import Configuration, Server
from raftlog.raft.consensus.entries import COMMAND, EntryBatch, Run, client_payload
from raftlog.templatetags.raftlog_cluster import size_or_dash, with_code
from tests.apply.log import group_of
from tests.management.raft.log_output import SESSION, START

MIB = 1 << 20


class Source:
    """A log from index 1 on, whose commands have the given sizes. Like a node, it returns one part at a time."""

    commit_index = None
    first_index = 1

    def __init__(self, sizes):
        self.sizes = sizes
        self.last_index = len(sizes)
        self.bytes_read = 0

    def read(self, first, last):
        payloads, size = [], 0
        for number in range(first, last + 1):
            body = codec.encode_command("shop.buy", {"note": "x" * self.sizes[number - 1]})
            payloads.append(group_of(client_payload(COMMAND, SESSION, number, 0, body)))
            size += len(payloads[-1])
            if size > MIB:
                break
        self.bytes_read += size
        return EntryBatch(first, [Run(count=len(payloads), term=1, log_time=START)], payloads)


def looked(sizes, matches=lambda entry: True, last=None, **options):
    """Make a page of the log up to `last`. Returns its indices, the lowest index it looked at, and the bytes read."""
    source = Source(sizes)
    reader = Reader(source, lambda table, digest: None, ALL_VALUES)
    entries, to = reader.newest(matches, 1, last or len(sizes), 50, **options)
    return [entry["index"] for entry in entries], to, source.bytes_read


def test_a_page_of_small_entries_is_read_once():
    indices, to, read = looked([10] * 3_000)
    assert (indices, to) == (list(range(3_000, 2_950, -1)), 2_951)
    assert read < 100_000


def test_a_filtered_page_reads_only_what_it_has_time_for(monkeypatch):
    ticks = itertools.count()
    monkeypatch.setattr(read_log, "clock", SimpleNamespace(monotonic=lambda: next(ticks)))
    sizes = [100_000] * 300
    seen, last, pages = [], len(sizes), 0
    while last >= 1:
        indices, to, read = looked(sizes, lambda entry: entry["index"] % 100 == 0, last, seconds=80)
        assert read < 5 * 8 * MIB
        assert to <= last
        seen += indices
        last = to - 1
        pages += 1
    assert seen == [300, 200, 100]
    assert pages >= 3


def test_a_few_large_entries_among_small_ones_are_all_looked_at():
    sizes = [3 * MIB if number % 40 == 0 else 10 for number in range(1, 401)]
    seen, last = [], len(sizes)
    while last >= 1:
        indices, to, _ = looked(sizes, lambda entry: entry["bytes"] > MIB, last)
        seen += indices
        last = to - 1
    assert seen == list(range(400, 0, -40))


def test_one_entry_that_is_larger_than_a_page_is_shown():
    assert looked([10, 20 * MIB], seconds=-1)[:2] == ([2], 2)
    assert looked([20 * MIB, 10, 10])[:2] == ([3, 2, 1], 1)


@pytest.mark.parametrize(("prefix", "path"), [("/", "/raft/live/"), ("/office/", "/office/raft/live/")])
def test_live_pages_connect_below_the_prefix_under_which_the_site_lives(with_admin, rf, monkeypatch, prefix, path):
    from django.contrib.admin import AdminSite

    from raftlog.admin.site import ClusterAdmin
    from raftlog.admin.tabs import PAGES
    from raftlog.models import Cluster

    monkeypatch.setattr(AdminSite, "each_context", lambda self, request: {})
    request = rf.get("/")
    request.user = SimpleNamespace(has_perm=lambda name: True)
    set_script_prefix(prefix)
    try:
        monkeypatch.setattr("raftlog.admin.cluster.view", lambda request, context: context)
        assert ClusterAdmin(Cluster, AdminSite()).show(PAGES[0], request)["live_path"] == path
    finally:
        clear_script_prefix()


def test_viewers_share_the_answers_of_the_nodes_until_the_leader_changes(with_admin, monkeypatch):
    from raftlog.admin import elections

    asked = []
    proceed = threading.Event()

    def send(settings, request, *, target, timeout):
        asked.append(target)
        proceed.wait(30)
        return [ElectionEvent(at=1.0, term=2, kind="leader", leader_id="a", text="a leads")]

    monkeypatch.setattr(elections, "send", send)
    monkeypatch.setattr(elections, "SHARED", 3600.0)
    monkeypatch.setattr(elections, "_shared", elections.SharedAnswer())
    rows = [MemberReport(node_id=name, address=f"ws://{name}", reachable=name != "c") for name in "abc"]
    report = ClusterReport(members=rows, here="a", term=2, leader_id="a")
    answers = []
    viewers = [
        threading.Thread(target=lambda: answers.append(elections.fragment_context(report)["terms"][0]["leader_id"]))
        for _ in range(5)
    ]
    for viewer in viewers:
        viewer.start()
    proceed.set()
    for viewer in viewers:
        viewer.join(30)
    assert answers == ["a"] * 5
    assert sorted(asked, key=str) == [None, "ws://b"]
    elections.fragment_context(replace(report, term=3, leader_id="b"))
    assert len(asked) == 4
    monkeypatch.setattr(elections, "SHARED", 0.0)
    elections.fragment_context(report)
    elections.fragment_context(report)
    assert len(asked) == 8


class Row:
    """A row of the history. Each save appends the row's text to `happened`."""

    def __init__(self, happened, breaks=False):
        self._happened = happened
        self._breaks = breaks

    def save(self, update_fields):
        if self._breaks:
            raise OperationalError("no majority")
        self._happened.append(self.change_message)


def carried_out(monkeypatch, error=None, breaks=False):
    from raftlog.admin import members

    happened = []

    def record(request, change, said):
        happened.append(said)
        return Row(happened, breaks)

    def begin():
        happened.append("the change")
        if error:
            raise error

    monkeypatch.setattr(members, "record", record)
    try:
        request = SimpleNamespace(user=SimpleNamespace(get_username=lambda: "ada"))
        members.begin_and_record(request, SimpleNamespace(summary="Remove c: voters a, b", begin=begin))
    except (ConfigurationChangeRefused, KeyboardInterrupt) as raised:
        happened.append(type(raised).__name__)
    return happened


def test_the_history_has_a_row_before_the_change_and_says_afterwards_how_it_went(with_admin, monkeypatch):
    words = "Remove c: voters a, b"
    assert carried_out(monkeypatch) == [f"{words} (requested)", "the change", f"{words} (started)"]
    assert carried_out(monkeypatch, ConfigurationChangeRefused("no leader")) == [
        f"{words} (requested)", "the change", f"{words} (failed: no leader)", "ConfigurationChangeRefused",
    ]  # fmt: skip
    # The history keeps the row "requested" if the process dies, or if the database cannot be reached.
    assert carried_out(monkeypatch, KeyboardInterrupt()) == [
        f"{words} (requested)",
        "the change",
        "KeyboardInterrupt",
    ]
    assert carried_out(monkeypatch, breaks=True) == [f"{words} (requested)", "the change"]


def test_nothing_is_changed_where_the_history_cannot_be_written(with_admin, monkeypatch):
    from raftlog.admin import members

    def record(request, change, said):
        raise OperationalError("no majority")

    monkeypatch.setattr(members, "record", record)
    change = SimpleNamespace(summary="Remove c", begin=lambda asked_by: pytest.fail("carried out"))
    with pytest.raises(ConfigurationChangeRefused, match=r"Nothing was done: .*no majority"):
        members.begin_and_record(None, change)


def test_a_row_of_the_history_is_not_part_of_the_request_s_transaction(with_admin, settings):
    from django.contrib.admin.sites import AdminSite

    from raftlog.admin.site import ClusterAdmin
    from raftlog.models import Cluster

    for pattern in ClusterAdmin(Cluster, AdminSite()).get_urls():
        assert pattern.callback._non_atomic_requests == set(settings.DATABASES)


def test_a_replacement_names_both_nodes_and_keeps_the_priority(monkeypatch):
    from raftlog.admin import members

    configuration = Configuration("c" * 32, {"a": Server("ws://a:1"), "c": Server("ws://c:1", priority=7)}, ("a", "c"))
    cluster = SimpleNamespace(
        configuration=configuration,
        member=lambda node_id: MemberStatus(voter=True),
        new_server=lambda address, node_id, priority: Server(address, "directory-d", priority),
        refuse_impossible=lambda target: None,
    )
    monkeypatch.setattr(members, "Cluster", lambda settings, **options: cluster)
    change = members.MembershipChange("replace", {"node_id": "c", "by": "d", "address": "ws://d:1"}, "ada")
    assert change.title == "Replace c with d"
    assert change.target.voters == ("a", "d")
    assert change.target.priority_of("d") == 7


def test_sizes_are_those_of_raft_status():
    assert size_or_dash(64 * MIB) == size(64 * MIB) == "67.1 MB"


def test_a_command_in_a_message_is_shown_as_code_and_the_rest_is_escaped():
    assert with_code("Run `raft add <id>` & wait") == "Run <code>raft add &lt;id&gt;</code> &amp; wait"
