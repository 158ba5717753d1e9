"""`raft recover` plans a new cluster, and leaves a whole directory even after a crash."""

import msgspec
import pytest

from raftlog import conf
from raftlog.apply.metadata.position import check_position
from raftlog.exceptions.storage import DirectoryInUse, IdentityMismatch, StorageFailed
from raftlog.operations.recovery import survivors
from raftlog.operations.recovery.recover import execute_plan, make_plan
from raftlog.operations.recovery.survivors import Survivor, SurvivorError
from raftlog.raft.consensus.configuration import Configuration, Server, encode_configuration
from raftlog.raft.consensus.entries import COMMAND, EntryBatch, Run
from raftlog.raft.consensus.state import HardState
from raftlog.raft.log.data_directory import load_metadata
from raftlog.raft.log.filesystem import RealFileSystem
from raftlog.raft.log.raft_log import load_raft_log
from raftlog.raft.log.storage import open_storage

CLUSTER_ID = "c" * 32


def members(voters="abc", learners="", outgoing=""):
    servers = {name: Server(f"ws://{name}", name * 32) for name in sorted({*voters, *learners, *outgoing})}
    goal = {"goal_voters": tuple(voters), "goal_members": tuple(servers)} if outgoing else {}
    return Configuration(CLUSTER_ID, servers, tuple(voters), tuple(outgoing), tuple(learners), **goal)


def survivor(node_id, last_term=1, last_index=10, *, current_term=1, configuration=None):
    return Survivor(
        node_id=node_id,
        cluster="shop",
        cluster_id=CLUSTER_ID,
        incarnation=node_id * 32,
        current_term=current_term,
        last_index=last_index,
        last_term=last_term,
        last_log_time=1000,
        configuration_index=1,
        configuration=configuration or members(),
    )


@pytest.mark.parametrize(
    ("voters", "left", "may_lose"),
    [("abc", "a", True), ("abcde", "ab", True), ("abcd", "ab", False), ("ab", "a", False), ("abcdef", "abc", False)],
)
def test_a_plan_says_whether_acknowledged_writes_may_be_lost(voters, left, may_lose):
    configuration = members(voters)
    plan = make_plan(*_split([survivor(name, configuration=configuration) for name in left]))
    assert plan.may_lose is may_lose
    assert set(plan.lost) == set(voters) - set(left)


def _split(everybody):
    return everybody[0], everybody[1:]


def test_while_two_configurations_overlap_each_has_its_majority():
    joint = members("abc", outgoing="cde")
    with pytest.raises(SurvivorError, match="nothing to recover"):
        make_plan(*_split([survivor(name, configuration=joint) for name in "bcd"]))
    plan = make_plan(*_split([survivor(name, configuration=joint) for name in "ab"]))
    assert plan.may_lose  # d and e may have elected a leader that never received the joint configuration
    assert make_plan(survivor("a", configuration=joint), []).may_lose


@pytest.mark.parametrize(
    ("outgoing", "voters", "may_lose"), [("abc", "ab", True), ("ab", "abc", True), ("a", "ab", False)]
)
def test_the_lost_members_may_have_committed_before_or_after_a_joint_configuration(outgoing, voters, may_lose):
    joint = members(voters, outgoing=outgoing)
    assert make_plan(survivor("a", configuration=joint), []).may_lose is may_lose


def test_only_the_most_up_to_date_survivor_can_begin_the_new_cluster():
    configuration = members("abcde")
    local = survivor("a", last_term=2, last_index=12, configuration=configuration)
    with pytest.raises(SurvivorError, match="run this on b"):
        make_plan(local, [survivor("b", last_term=3, last_index=11, configuration=configuration)])
    plan = make_plan(local, [survivor("b", last_term=2, last_index=11, configuration=configuration, current_term=5)])
    assert plan.survivor is local
    assert plan.later_term == 5
    assert plan.lost == ("c", "d", "e")


@pytest.mark.parametrize(
    ("others", "text"),
    [
        ([survivor("b")], "nothing to recover: a, b are a majority"),
        ([survivor("a")], "a is given more than once"),
        ([msgspec.structs.replace(survivor("b"), cluster_id="d" * 32)], "b has cluster_id"),
        ([survivor("x")], "x is not among the last members, a, b, c: leave it out"),
    ],
)
def test_a_plan_with_wrong_survivors_is_refused(others, text):
    with pytest.raises(SurvivorError, match=text):
        make_plan(survivor("a"), others)


def test_a_survivor_with_a_cut_log_counts_as_lost():
    configuration = members("abcd")
    whole, cut = (survivor(name, configuration=configuration) for name in "ab")
    cut = msgspec.structs.replace(cut, is_recovering=True)
    assert not make_plan(whole, [survivor("b", configuration=configuration)]).may_lose
    assert make_plan(whole, [cut]).may_lose
    with pytest.raises(SurvivorError, match=r"has lost part of its log.* database with `raft init --adopt`"):
        make_plan(cut, [whole])


def test_a_lone_learner_can_begin_the_new_cluster():
    configuration = members("abc", learners="d")
    plan = make_plan(survivor("d", configuration=configuration), [])
    assert plan.lost == ("a", "b", "c")


# The directory


@pytest.fixture
def settings(tmp_path):
    return conf.load_settings(
        {"CLUSTER": "shop", "NODE_ID": "a", "MEMBERS": {"a": "ws://a:1"}, "DATA_DIR": tmp_path / "raft"}
    )


@pytest.fixture
def directory(settings):
    """The directory of node a, which was a follower in term 4. Its log holds five entries of term 3."""
    storage = open_storage(settings.data_dir, node_id="a", cluster="shop", new_incarnation="a" * 32)
    payloads = [encode_configuration(members())] + [bytes([COMMAND]) + b"x" * 40] * 4
    storage.log.append(EntryBatch(1, [Run(count=5, term=3, log_time=1_000)], payloads))
    storage.log.sync()
    storage.set_cluster_id(CLUSTER_ID)
    storage.hard_state.save(HardState(current_term=4, voted_for="b"))
    storage.close()
    return settings.data_dir


class At:
    """A state machine whose database is at `position`."""

    def __init__(self, *position):
        self.position = lambda: position


def opened(settings):
    return open_storage(settings.data_dir, node_id="a", cluster="shop")


def check(settings, position):
    storage = opened(settings)
    try:
        check_position(At(*position), load_raft_log(storage.log), storage.metadata.cluster_id)
    finally:
        storage.close()


@pytest.mark.parametrize(("applied", "shared"), [((5, 3), 5), ((5, 4), 0), ((6, 3), 0)])
def test_what_the_survivor_has_applied_is_shared_with_the_old_cluster(settings, directory, applied, shared):
    assert execute_plan(make_plan(survivors.read(directory), []), settings, applied).shared_index == shared


def test_the_log_continues_as_that_of_a_cluster_of_one(settings, directory):
    plan = make_plan(survivors.read(directory), [])
    assert (plan.survivor.last_index, plan.survivor.last_term, plan.later_term) == (5, 3, 4)
    configuration = execute_plan(plan, settings)
    assert configuration.cluster_id != CLUSTER_ID
    assert configuration.recovered_from == CLUSTER_ID
    assert configuration.shared_index == 0  # none of its entries is known to be committed
    assert configuration.servers == {"a": Server("ws://a:1", "a" * 32)}
    storage = opened(settings)
    log = load_raft_log(storage.log)
    assert log.configuration == (6, configuration)
    assert (log.last_index, log.last_term) == (6, 5)
    assert storage.hard_state.load() == HardState(current_term=5, voted_for="a")
    assert storage.metadata.cluster_id == configuration.cluster_id
    storage.close()
    check(settings, (CLUSTER_ID, 4, 3))  # its database has not applied all of the former cluster's entries
    check(settings, (configuration.cluster_id, 6, 5))
    with pytest.raises(IdentityMismatch, match="belongs to cluster d"):
        check(settings, ("d" * 32, 4, 3))
    with pytest.raises(SurvivorError, match="nothing to recover"):
        make_plan(survivors.read(directory), [])


def test_an_interrupted_recovery_keeps_the_node_from_starting_and_can_be_repeated(settings, directory, monkeypatch):
    plan = make_plan(survivors.read(directory), [])

    def fails(*arguments):
        raise StorageFailed("the power went")

    with monkeypatch.context() as patched:
        patched.setattr("raftlog.raft.log.segmented_log.SegmentedLog.append", fails)
        with pytest.raises(StorageFailed):
            execute_plan(plan, settings)
    with pytest.raises(IdentityMismatch, match="was interrupted here"):
        check(settings, (CLUSTER_ID, 5, 3))
    begun = survivors.read(directory)
    new_id = load_metadata(RealFileSystem(), str(directory)).cluster_id
    assert begun.cluster_id == CLUSTER_ID != new_id
    configuration = execute_plan(make_plan(begun, []), settings)
    assert configuration.cluster_id == new_id
    check(settings, (CLUSTER_ID, 5, 3))


def test_a_directory_in_use_or_changed_meanwhile_is_left_alone(settings, directory):
    plan = make_plan(survivors.read(directory), [])
    storage = opened(settings)
    with pytest.raises(DirectoryInUse):
        execute_plan(plan, settings)
    storage.log.append(EntryBatch(6, [Run(count=1, term=4, log_time=2_000)], [bytes([COMMAND]) + b"y" * 40]))
    storage.log.sync()
    storage.close()
    with pytest.raises(SurvivorError, match="has changed since"):
        execute_plan(plan, settings)


def test_a_report_can_be_read_from_a_file(settings, directory, tmp_path):
    report = tmp_path / "a.json"
    found = survivors.read(directory)
    report.write_text(survivors.encode_report(found))
    assert survivors.read(report) == found
    report.write_text("{}")
    with pytest.raises(SurvivorError, match="not a valid report"):
        survivors.read(report)
    with pytest.raises(SurvivorError, match="not a node's data directory"):
        survivors.read(tmp_path)
    hard_state = directory / "hard_state"
    hard_state.write_bytes(b"\x01" + hard_state.read_bytes()[1:])
    with pytest.raises(SurvivorError, match="cannot be used"):
        survivors.read(directory)


def test_a_survivor_with_a_cut_log_does_not_make_up_a_majority():
    """It does not vote (request_vote.py), so a and b of three could elect nobody."""
    cut = msgspec.structs.replace(survivor("b"), is_recovering=True)
    plan = make_plan(survivor("a"), [cut])
    assert (plan.others, plan.lost, plan.may_lose) == ((cut,), ("c",), True)


def test_nobody_is_sent_to_a_survivor_with_a_cut_log():
    """That survivor would refuse, and send the user back."""
    local, cut = survivor("a"), msgspec.structs.replace(survivor("b", last_index=12), is_recovering=True)
    plan = make_plan(local, [cut])
    assert (plan.survivor, plan.may_lose) == (local, True)
