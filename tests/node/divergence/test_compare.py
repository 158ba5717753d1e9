"""The majority decides which node has diverged. Here one node compares itself with given answers of others."""

import types

import msgspec
import pytest

from raftlog.apply.held import EntryPrimary, Held, Watch
from raftlog.apply.metadata.running_hash import HashHistory, Link
from raftlog.apply.transactions.results import Unexplained
from raftlog.exceptions import RaftlogError
from raftlog.exceptions.apply import NeedsSnapshot
from raftlog.node.divergence.compare import Comparison
from raftlog.operations.divergence.requests import AcceptEntry
from raftlog.raft.server.node_request import answer_locally
from raftlog.raft.server.problems import Problem, WarningCode
from tests.node.divergence.nodes import START, A, B, C, Service, made


@pytest.mark.parametrize(
    ("voters", "peers", "expected"),
    [
        ("abc", {"b": (A, {}), "c": (A, {})}, "in sync"),
        ("abc", {"b": (A, {})}, "in sync"),
        ("abc", {"b": (B, {}), "c": (B, {})}, "diverged"),
        ("abc", {"b": (A, {}), "c": (B, {})}, "c"),
        ("abc", {"b": (B, {}), "c": (A, {})}, "b"),
        ("abc", {"b": (B, {})}, "undecided"),
        ("abc", {"b": (B, {}), "c": (C, {})}, "undecided"),
        ("ab", {"b": (B, {})}, "undecided"),
        ("abcde", {"b": (B, {}), "c": (B, {})}, "undecided"),
        ("abcde", {"b": (B, {}), "c": (B, {}), "d": (B, {})}, "diverged"),
        ("abc", {"b": (A, {"diverged": "by its own word"}), "c": (A, {})}, "b"),
        ("a", {}, "in sync"),
        ("abc", dict.fromkeys("bc", (B, {"cluster_id": "restored"})), "in sync"),
    ],
)
def test_a_node_has_diverged_if_a_majority_has_another_hash(monkeypatch, voters, peers, expected):
    comparison, reported = made(voters, peers, monkeypatch=monkeypatch)
    comparison.compare()
    assert bool(comparison.undecided) == (expected == "undecided")
    assert bool(comparison._watch.diverged) == (expected == "diverged")
    assert list(comparison.differing) == ([expected] if expected in ("b", "c") else [])
    assert bool(comparison._service.not_serving) == (expected == "diverged")
    assert len(reported) == (expected == "diverged")
    if reported:
        assert (reported[0].index, reported[0].is_exact, reported[0].node_id) == (11, True, "a")
        assert "raft repair --database" in comparison._watch.diverged


@pytest.mark.parametrize(
    ("voters", "peers", "expected"),
    [
        ("abc", {"b": (A, {})}, "settled"),  # b also refuses the entry, or has refused it
        ("abc", {"b": (B, {}), "c": (B, {})}, "diverged"),
        ("abc", {"b": (B, {})}, "waits"),
        ("abc", {}, "waits"),
        ("a", {}, "settled"),
    ],
)
def test_the_majority_decides_about_a_held_entry(monkeypatch, voters, peers, expected):
    comparison, _ = made(voters, peers, monkeypatch=monkeypatch)
    watch = comparison._watch = Watch(HashHistory(START, b"0" * 16), "")
    watch.is_compared = True
    watch._held = Held(11, A, Unexplained("t", (1,), "is not as the transaction saw it"))
    comparison.compare()
    assert watch.must_hold(11) == (expected != "settled")
    assert bool(watch.diverged) == (expected == "diverged")


def test_a_database_that_a_snapshot_replaces_during_a_round_has_not_diverged(monkeypatch):
    comparison, reported = made("abc", {"b": (B, {}), "c": (B, {})}, monkeypatch=monkeypatch)
    watch, ask = comparison._watch, comparison._send

    def ask_while_a_snapshot_is_installed(*arguments):
        watch.start_over(HashHistory(11, B), "")
        return ask(*arguments)

    comparison._send = ask_while_a_snapshot_is_installed
    comparison.compare()
    assert (watch.diverged, reported, comparison._service.not_serving) == ("", [], [])


def test_a_database_that_arrives_during_the_diagnosis_is_not_marked_as_diverged(monkeypatch):
    comparison, reported = made("abc", {"b": (B, {}), "c": (B, {})}, monkeypatch=monkeypatch)
    watch, diagnose = comparison._watch, comparison._diagnose

    def diagnose_while_a_snapshot_is_installed(name):
        divergence = diagnose(name)
        watch.start_over(HashHistory(11, B), "")
        return divergence

    comparison._diagnose = diagnose_while_a_snapshot_is_installed
    comparison.compare()
    assert (watch.diverged, comparison.divergence, reported) == ("", None, [])
    assert comparison._service.not_serving[-1].endswith("Restart the node")


def test_a_node_keeps_waiting_for_its_snapshot_when_the_peers_forget_why_it_differs(monkeypatch):
    peers = {"b": (B, {"failed": True}), "c": (B, {"failed": True})}
    comparison, reported = made("abc", peers, monkeypatch=monkeypatch)
    comparison.compare()
    with pytest.raises(NeedsSnapshot):
        comparison._watch.raise_if_snapshot_wanted()

    peers.update(b=(B, {}), c=(B, {}))  # after a restart, a node knows only its last running hash
    comparison.compare()
    assert (comparison._watch.diverged, reported, comparison._service.not_serving) == ("", [], [])


def test_comparisons_slow_down_only_while_all_peers_are_in_sync_at_the_last_entry(monkeypatch):
    peers = {"b": (A, {})}
    comparison, _ = made("abc", peers, monkeypatch=monkeypatch)
    comparison.compare()
    assert not comparison._is_quiet()
    peers["c"] = (A, {})
    comparison.compare()
    assert comparison._is_quiet()
    comparison._watch.history.extend([Link(12, B, b"")], 12)
    assert not comparison._is_quiet()


def holding(comparison):
    """Make the comparison's node hold entry 11, which its database has rejected."""
    watch = comparison._watch = Watch(HashHistory(START, b"0" * 16), "")
    watch.is_compared = True
    watch._held = Held(11, A, Unexplained("", None, "no such function", is_refusal=True))
    return watch


@pytest.mark.parametrize(
    ("peers", "is_saved"), [({"b": (A, {}), "c": (None, {"applied": 9})}, False), ({"b": (A, {})}, True)]
)
def test_a_rejected_entry_is_saved_if_a_silent_host_may_have_acknowledged_it(monkeypatch, peers, is_saved):
    comparison, _ = made("abc", peers, monkeypatch=monkeypatch)
    watch, saved = holding(comparison), []
    comparison.save_lost_writes = lambda indexes, reason: saved.append((indexes, reason))
    comparison.compare()
    comparison.compare()
    assert not watch.must_hold(11)
    assert [(indexes, "c may have acknowledged" in reason) for indexes, reason in saved] == [([11], True)] * is_saved


@pytest.mark.parametrize(
    ("last_index", "primary", "is_refusal", "expected"),
    [
        (11, None, True, "saved"),
        (11, None, False, "saved"),
        (11, EntryPrimary("b", False), False, "saved"),
        (11, EntryPrimary("b", False), True, "held"),
        (10, None, True, "failed"),
        (10, EntryPrimary("a", False), True, "failed"),
    ],
)
def test_a_single_voter_never_skips_a_replayed_entry_silently(monkeypatch, last_index, primary, is_refusal, expected):
    """An entry that has arrived since the node started has a caller, who gets the error."""
    comparison, _ = made("a", {}, monkeypatch=monkeypatch, last_index=last_index)
    watch, saved = holding(comparison), []
    watch._held = Held(11, A, Unexplained("", None, "the cause", is_refusal), primary)
    comparison.save_lost_writes = lambda indexes, reason: saved.append(indexes)
    comparison.compare()
    comparison.compare()
    assert saved == ([[11]] if expected == "saved" else [])
    assert watch.must_hold(11) == ("the cause" in str(comparison.status()["held_entry"])) == (expected == "held")


@pytest.mark.parametrize("kind", [{"has_failed": False}, {"is_repetition": True}])
def test_only_the_operator_accepts_another_result_of_a_replayed_entry(monkeypatch, kind):
    comparison, _ = made("a", {}, monkeypatch=monkeypatch, last_index=11)
    watch, saved = holding(comparison), []
    watch._held = Held(11, A, Unexplained("", None, "the cause"), **kind)
    comparison.save_lost_writes = lambda indexes, reason: saved.append(indexes)
    comparison.compare()
    with pytest.raises(RaftlogError, match="not waiting at entry 12"):
        answer_locally(comparison.handlers(), AcceptEntry(12))
    assert (watch.must_hold(11), comparison.status()["held_entry"].index) == (True, 11)
    answer_locally(comparison.handlers(), AcceptEntry(11))
    assert (watch.must_hold(11), comparison.status()["held_entry"], saved) == (False, None, [[11]])


@pytest.mark.parametrize(("passed", "takes_snapshot"), [("bc", True), ("b", False)])
def test_a_late_host_takes_a_snapshot_if_the_majority_has_forgotten_the_result(monkeypatch, passed, takes_snapshot):
    comparison, _ = made("abc", dict.fromkeys(passed, (None, {"applied": 99_999})), monkeypatch=monkeypatch)
    watch = holding(comparison)
    comparison.compare()
    assert watch.must_hold(11)
    assert (watch._snapshot_wanted is not None) == takes_snapshot


def test_a_peer_that_was_healed_is_in_sync_again(monkeypatch):
    peers = {"b": (B, {}), "c": (A, {})}
    comparison, _ = made("abc", peers, monkeypatch=monkeypatch)
    comparison.compare()
    assert list(comparison.differing) == ["b"]
    assert comparison.status()["warnings"] == [
        Problem(WarningCode.MAY_DIFFER, "b: differs from the majority at entry 11", {"peer": "b"})
    ]
    peers["b"] = (A, {})
    comparison.compare()
    assert comparison.differing == {}
    assert msgspec.to_builtins(comparison.status()["fingerprint"]) == {
        "index": 11,
        "value": A.hex(),
        "in_sync": {"b": 11, "c": 11},
    }


def test_a_node_that_had_diverged_before_a_restart_stops_serving_at_once():
    machine = types.SimpleNamespace(watch=Watch(HashHistory(1, A), "from before"), alias="default")
    service = Service("abc")
    Comparison(service, machine, None, None, None)
    assert service.not_serving == ["from before"]


def test_a_single_voter_reports_a_table_changed_by_hand_and_continues(monkeypatch):
    comparison, reported = made("a", {}, monkeypatch=monkeypatch)
    comparison.handle_edit("shop_order", 11)
    assert comparison._service.not_serving == []
    assert not comparison._watch.diverged
    assert (reported[0].tables, reported[0].cause) == (["shop_order"], "not by an entry")
    assert "shop_order" in comparison.status()["problems"][0].text
