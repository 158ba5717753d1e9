"""The history of the members has one line for each change, however many entries that has taken."""

import msgspec
import pytest
from msgspec.structs import replace

from raftlog.node.past_transfers import with_outcome
from raftlog.operations.membership.past_changes import past_changes
from raftlog.raft.consensus.configuration import Configuration, Server
from raftlog.raft.consensus.entries import NO_OP_PAYLOAD
from raftlog.raft.consensus.membership import _joint, _with_learners
from raftlog.raft.consensus.no_op import Stamp

FIRST = Configuration("f00", {name: Server(f"ws://{name}:1", name) for name in "abc"}, tuple("abc"))
WITH_D = FIRST.with_server("d", Server("ws://d:1", "d"), voter=True)


def history(*configurations):
    return [(each.text, each.asked_by) for each in past_changes(list(enumerate([FIRST, *configurations], 1)))][1:]


def by(name, configuration):
    return replace(configuration, changed_by=name)


def test_the_steps_of_a_replacement_are_one_change():
    target = WITH_D.without("a")
    steps = by("ada", _with_learners(FIRST, target)), _joint(FIRST, target), target
    assert history(*steps) == [("Remove a, add d as a voter", "ada")]


def test_an_abandoned_change_says_so():
    expected = [("Add d as a voter", "ada"), ("Abandon the change in progress", "bob")]
    assert history(by("ada", _with_learners(FIRST, WITH_D)), by("bob", FIRST)) == expected


def test_a_temporary_learner_is_no_change():
    moved = by("ada", FIRST.with_server("c", Server("ws://c:2", "c", 5), voter=True))
    with_learner = replace(moved, temporary_learners={"t": Server("ws://t:1", "t")})
    assert history(moved, with_learner) == [("Move c to ws://c:2, give c the priority 5", "ada")]


@pytest.mark.parametrize(
    ("stamp", "ending"),
    [(None, " (requested)"), (Stamp(9, "b"), ""), (Stamp(9, "a"), " (failed)"), (Stamp(10**9, "b"), " (failed)")],
)
def test_a_transfer_has_its_time_and_its_outcome(stamp, ending):
    record = replace(FIRST, changed_by="ada", changed_at=7, transfer_to="b")
    _, change = past_changes([(1, FIRST), (2, record)])
    payload = NO_OP_PAYLOAD + msgspec.msgpack.encode(stamp)
    shown = with_outcome(change, "b", stamp and 3, lambda index: payload)
    assert (shown.text, shown.asked_by, shown.log_time) == (f"Transfer leadership to b{ending}", "ada", 7)
