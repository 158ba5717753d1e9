"""A comparison names the nodes and tables that differ, and the entry since which they do."""

import contextlib
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from raftlog.apply.transactions.fingerprint import Remainder
from raftlog.exceptions import RaftlogError
from raftlog.exceptions.proposals import NodeUnavailable
from raftlog.node.divergence.digest import Digest, PinnedReader
from raftlog.operations.divergence.cluster_digest import (
    DIFFERENT,
    IDENTICAL,
    INCOMPLETE,
    ClusterDigest,
    compare_rows,
    difference_lines,
    report,
    sentence,
)
from raftlog.operations.divergence.differences import MAX_ROWS
from raftlog.operations.divergence.digest_states import FAILED
from raftlog.operations.divergence.requests import (
    DigestStatus,
    EndDigest,
    GetDigestStatus,
    GetRunningHashes,
    GetSchemaIndex,
    PrepareDigest,
    RunningHashes,
    TableDigest,
)
from raftlog.operations.divergence.table_sums import sum_rows
from raftlog.operations.status.report import MemberStatus, NodeStatus
from raftlog.raft.server.node_request import Acknowledgement
from tests.operations.divergence.databases import use_chunks_of


class FakeSnapshot:
    """A table `t` with columns id and v."""

    def __init__(self, applied_index, rows, written):
        self.applied_index = applied_index
        self._rows, self._written = rows, written

    def columns(self, table):
        return ["id", "v"]

    def table_schema(self, table):
        return SimpleNamespace(columns=["id", "v"], key=[0])

    def images(self, table, after, upto, limit):
        keys = [k for k in sorted(self._rows) if (not after or k > after[0]) and (not upto or k <= upto[0])]
        return [[k, self._rows[k]] for k in keys[:limit]]

    def key_of(self, table, image):
        return image[:1]

    def image(self, table, key):
        return [key[0], self._rows[key[0]]] if key[0] in self._rows else None

    def last_written(self, table, key):
        return self._written.get(key[0], 1)


class FakeReader:
    def __init__(self, snapshot):
        self._snapshot = snapshot

    def snapshot(self):
        return contextlib.nullcontext(self._snapshot)

    def close(self):
        pass


class FakeMember:
    """A node as MemberDigest shows it: it has `rows` at entry `index`.

    `kept` is the sum that the node keeps of its rows, if that is not the rows' own. `written` has the last entry that
    wrote a row, by key. `hashes` has one character for each entry: the running hash there. `standing` says why the
    node applies nothing more.
    """

    def __init__(self, node_id, rows, *, index=9, kept=None, written=None, hashes="", error="", standing=""):
        self.node_id, self.error = node_id, error
        self.reader = PinnedReader(FakeReader(FakeSnapshot(index, rows, written or {})))
        self.reader.pin()
        count, total = sum_rows(self.reader.snapshot, "t")
        kept = total if kept is None else kept
        tables = {"t": TableDigest(total, count, kept)}
        self.status = DigestStatus(state="done", index=index, tables=tables, rows=count, standing=standing)
        self.values = hashes or "x" * index

    @property
    def is_done(self):
        return not self.error

    @property
    def hashes(self):
        """As ClusterDigest notes them: only at the entries that the nodes of these tests have reached."""
        return {at: self.values[at - 1].encode() for at in (6, 9) if at <= len(self.values)}

    def send(self, request):
        assert isinstance(request, GetRunningHashes)
        return RunningHashes(at=self.values[request.index - 1 : request.index].encode() or None)

    def read_rows(self, request):
        return request.answer_from(self.reader)


class FakeDigest:
    leader_id = "a"

    def __init__(self, *members, voters="abc"):
        self.members, self.voters = list(members), list(voters)


ROWS = {1: "one", 2: "two", 3: "three"}


@pytest.mark.parametrize("differs", [False, True])
def test_nodes_at_different_entries_compare_the_remainders_of_an_unhashed_table(differs):
    members = [
        FakeMember("a", ROWS),
        FakeMember("b", ROWS),
        FakeMember("c", ROWS | {2: "zwei"} if differs else ROWS, index=6),
    ]
    for member in members:
        table = member.status.tables["t"]
        member.status.tables["t"] = replace(table, kept=None, remainder=Remainder(4, table.sum))
    found = report(FakeDigest(*members))
    assert found["identical"] == list("ab" if differs else "abc")
    assert [each["node"] for each in found["differences"]] == ["c"] * differs


def test_nodes_with_equal_rows_are_identical():
    found = report(FakeDigest(*(FakeMember(name, ROWS) for name in "abc")))
    assert (found["identical"], found["exit_code"], found["differences"]) == (["a", "b", "c"], IDENTICAL, [])
    assert sentence(found) == "a, b, c are identical at entry 9: 1 tables, 3 rows."


@pytest.mark.parametrize(
    ("theirs", "expected"),
    [
        (ROWS | {2: "zwei"}, [([2], {"id": 2, "v": "two"}, {"id": 2, "v": "zwei"})]),
        ({1: "one", 3: "three"}, [([2], {"id": 2, "v": "two"}, None)]),
        (ROWS | {9: "nine"}, [([9], None, {"id": 9, "v": "nine"})]),
    ],
    ids=["changed", "missing", "added"],
)
def test_the_minority_is_named_with_its_rows_and_those_of_the_majority(theirs, expected):
    members = FakeMember("a", ROWS), FakeMember("b", theirs), FakeMember("c", ROWS)
    found = report(FakeDigest(*members))
    assert (found["reference"], found["majority"], found["exit_code"]) == ("a", True, DIFFERENT)
    [difference] = found["differences"]
    assert (difference["node"], difference["table"], difference["cause"]) == ("b", "t", "not by the log")
    assert [(row["key"], row["reference"], row["node"]) for row in difference["rows"]] == expected
    assert "data on b differs from the majority" in sentence(found)
    assert len(difference_lines(difference, "a")) == 3


def test_differing_rows_are_found_in_every_chunk(monkeypatch):
    use_chunks_of(2, monkeypatch)
    many = {number: str(number) for number in range(1, 12)}
    odd = {key: value for key, value in many.items() if key not in (3, 11)} | {7: "seven", 12: "12"}
    found = report(FakeDigest(FakeMember("a", many), FakeMember("b", odd), FakeMember("c", many)))
    assert [row["key"] for row in found["differences"][0]["rows"]] == [[3], [7], [11], [12]]


def test_the_running_hashes_show_since_which_entry_a_node_differs():
    other = FakeMember("b", ROWS | {2: "zwei"}, hashes="xxxxyyyyy")
    found = report(FakeDigest(FakeMember("a", ROWS), other, FakeMember("c", ROWS)))
    [difference] = found["differences"]
    assert (difference["cause"], difference["since"]) == ("by an entry", {"index": 5, "exact": True})
    assert "differs since entry 5" in difference_lines(difference, "a")[0]


def test_a_node_with_edited_rows_is_named_even_without_a_majority():
    edited = FakeMember("b", ROWS | {2: "zwei"}, kept=b"something else")
    found = report(FakeDigest(edited, FakeMember("a", ROWS), voters="ab"))
    assert (found["reference"], found["majority"]) == ("a", False)
    assert [(d["node"], len(d["rows"])) for d in found["differences"]] == [("b", 1)]
    assert "no majority agrees" in sentence(found)
    alone = report(FakeDigest(edited, voters="b"))
    assert alone["exit_code"] == DIFFERENT


def test_a_stopped_node_is_compared_by_rows_that_no_later_entry_has_written():
    """Node b stopped at entry 6. Entry 8 has written row 1, so that row does not count. Entry 4 has written row 2."""
    standing = FakeMember("b", {1: "old", 2: "zwei", 3: "three"}, index=6, standing="it has diverged")
    healthy = [FakeMember(name, ROWS, written={1: 8, 2: 4}) for name in "ac"]
    found = report(FakeDigest(*healthy, standing))
    assert [row["key"] for row in found["differences"][0]["rows"]] == [[2]]
    behind = FakeMember("b", {1: "old", 2: "two", 3: "three"}, index=6, standing="it waits for newer code")
    found = report(FakeDigest(*healthy, behind))
    assert (found["exit_code"], found["incomplete"]) == (INCOMPLETE, ["b"])
    assert found["nodes"]["b"]["result"] == "identical so far"


def test_nodes_at_different_entries_are_identical_by_their_running_hashes():
    behind = FakeMember("b", {1: "one"}, index=6)
    found = report(FakeDigest(FakeMember("a", ROWS), behind, FakeMember("c", ROWS)))
    assert (found["identical"], found["index"], found["exit_code"]) == (["a", "b", "c"], 6, IDENTICAL)


def test_a_node_behind_with_rows_that_its_log_did_not_make_is_not_identical():
    behind = FakeMember("b", ROWS | {2: "zwei"}, index=6, kept=b"something else")
    found = report(FakeDigest(FakeMember("a", ROWS), behind, FakeMember("c", ROWS)))
    [difference] = found["differences"]
    assert (difference["node"], [row["key"] for row in difference["rows"]]) == ("b", [[2]])


def test_a_node_with_equal_rows_and_another_result_of_an_entry_differs():
    other = FakeMember("b", ROWS, index=6, hashes="xxxxyy", standing="it has diverged")
    found = report(FakeDigest(FakeMember("a", ROWS), other, FakeMember("c", ROWS)))
    assert (found["exit_code"], found["nodes"]["b"]["result"]) == (DIFFERENT, "differs")
    [difference] = found["differences"]
    assert difference_lines(difference, "a") == ["b, what an entry returned: differs since entry 5, by an entry"]


def test_a_node_that_did_not_answer_is_not_called_identical():
    found = report(FakeDigest(FakeMember("a", ROWS), FakeMember("b", ROWS), FakeMember("c", ROWS, error="is down")))
    assert (found["exit_code"], found["incomplete"]) == (INCOMPLETE, ["c"])
    assert sentence(found).endswith("c could not be compared there.")
    assert report(FakeDigest(FakeMember("a", ROWS, error="is down")))["exit_code"] == INCOMPLETE


def test_at_most_ten_rows_of_a_table_are_named():
    many = dict.fromkeys(range(1, 50), "x")
    found = report(FakeDigest(FakeMember("a", many), FakeMember("b", {}), FakeMember("c", many)))
    assert len(found["differences"][0]["rows"]) == MAX_ROWS


def test_the_cause_is_unknown_without_running_hashes():
    other = FakeMember("b", ROWS | {2: "zwei"}, hashes="x")
    [difference] = report(FakeDigest(FakeMember("a", ROWS), other, FakeMember("c", ROWS)))["differences"]
    assert difference["cause"] == "unknown"


@pytest.mark.parametrize(("index", "exit_code", "result"), [(6, INCOMPLETE, "not compared"), (9, DIFFERENT, "differs")])
def test_a_node_whose_rows_cannot_be_fetched_differs_only_by_sums_at_the_same_entry(index, exit_code, result):
    stopped = FakeMember("b", {1: "one"}, index=index, standing="it waits for newer code")
    stopped.read_rows = Mock(side_effect=NodeUnavailable("no answer"))
    found = report(FakeDigest(FakeMember("a", ROWS), stopped, FakeMember("c", ROWS)))
    assert (found["exit_code"], found["nodes"]["b"]["result"]) == (exit_code, result)
    assert "no answer" in found["nodes"]["b"]["error"]


@pytest.mark.parametrize("odd", "abc")
def test_with_equal_rows_and_other_results_the_minority_is_named(odd):
    found = report(FakeDigest(*(FakeMember(name, ROWS, hashes="xxxxyyyyy" if name == odd else "") for name in "abc")))
    assert sentence(found).startswith(f"The data on {odd} differs from the majority")
    assert odd not in found["identical"]


def test_two_voters_with_equal_rows_and_other_results_have_no_majority():
    found = report(FakeDigest(FakeMember("a", ROWS), FakeMember("b", ROWS, hashes="xxxxyyyyy"), voters="ab"))
    assert "no majority agrees" in sentence(found)


def test_noted_running_hashes_show_a_difference_though_the_node_answers_no_more():
    other = FakeMember("b", ROWS, hashes="xxxxyyyyy")
    other.send = Mock(side_effect=NodeUnavailable("no answer"))
    [difference] = report(FakeDigest(FakeMember("a", ROWS), other, FakeMember("c", ROWS)))["differences"]
    assert (difference["cause"], difference["since"]) == ("by an entry", {"index": 9, "exact": False})


def test_a_member_that_has_failed_is_still_told_to_let_its_snapshot_go(monkeypatch):
    client = Mock(
        send=Mock(side_effect=[Acknowledgement(), NodeUnavailable("no answer"), NodeUnavailable("no answer")])
    )
    monkeypatch.setattr("raftlog.operations.divergence.cluster_digest.connect", lambda *_: client)
    with ClusterDigest(None, NodeStatus(leader_id="a", members={"a": MemberStatus(voter=True)}), [], 1) as digest:
        digest.begin()
        digest.follow(lambda members: None)
    assert [type(call.args[0]) for call in client.send.call_args_list] == [PrepareDigest, GetDigestStatus, EndDigest]
    client.close.assert_called_once()


def test_a_member_that_is_done_keeps_its_snapshot_while_a_slower_one_is_hashing(monkeypatch):
    states = {"a": ["done"] * 3, "b": ["hashing", "hashing", "done"]}
    monkeypatch.setattr("raftlog.operations.divergence.cluster_digest.connect", Mock())
    monkeypatch.setattr("raftlog.operations.divergence.cluster_digest.POLL", 0)
    status = NodeStatus(leader_id="a", members={name: MemberStatus(voter=True) for name in states})
    digest = ClusterDigest(None, status, [], 1)
    for member in digest.members:
        member.send = lambda request, left=states[member.node_id]: (
            DigestStatus(state=left.pop(0), index=1) if isinstance(request, GetDigestStatus) else RunningHashes()
        )
    digest.follow(lambda members: None)
    assert states == {"a": [], "b": []}


def test_a_table_that_is_not_there_does_not_pass_for_an_empty_one():
    snapshot = Mock(
        stale_indexes=lambda pause: {},
        computing_tables=list,
        **{"tables.return_value": ["t"], "images.return_value": [], "virtual_table_contents.return_value": []},
    )
    snapshot.stored_fingerprints.return_value = {}
    digest = Digest(PinnedReader(FakeReader(snapshot)), ["t", "typo"], "")
    digest._asked_at = float("-inf")  # so that it ends at once
    digest.run()
    assert digest.state == FAILED
    assert "no replicated table typo" in digest.error


def compare_edited_node(monkeypatch, schema_indices):
    """Compare one node, whose table does not match its checksum at entry 9. Each attempt takes one schema index."""
    status = DigestStatus(state="done", index=9, tables={"t": TableDigest(sum=b"1", rows=1, kept=b"2")})
    answers = {GetDigestStatus: status, GetRunningHashes: RunningHashes()}

    def send(request, timeout):
        return schema_indices.pop(0) if isinstance(request, GetSchemaIndex) else answers.get(type(request))

    monkeypatch.setattr("raftlog.operations.divergence.cluster_digest.connect", lambda *_: Mock(send=send))
    monkeypatch.setattr("raftlog.operations.divergence.cluster_digest.POLL", 0)
    return compare_rows(None, NodeStatus(leader_id="a", members={"a": MemberStatus(voter=True)}), [], 1, Mock())


def test_a_difference_that_remains_after_a_schema_change_is_reported(monkeypatch):
    schema_indices = [10, 9]
    assert compare_edited_node(monkeypatch, schema_indices)["exit_code"] == DIFFERENT
    assert schema_indices == []


def test_a_comparison_fails_if_every_attempt_overlaps_a_schema_change(monkeypatch):
    with pytest.raises(RaftlogError, match="each of 3 attempts overlapped a schema change"):
        compare_edited_node(monkeypatch, [10, 11, 12])
