"""`raft status` makes one report of the members' answers. It names the leader, or says that there is none."""

import io
import json

import msgspec
import pytest
from django.template import loader
from rich.console import Console

from raftlog import conf
from raftlog.exceptions.proposals import NodeUnavailable
from raftlog.management.output import Output
from raftlog.management.raft import status as module
from raftlog.node.metrics import of_cluster
from raftlog.operations.status.report import NodeStatus
from raftlog.raft.server.problems import Problem
from tests.admin.conftest import with_admin  # noqa: F401

ADDRESSES = {"a": "ws://127.0.0.1:1001", "b": "ws://127.0.0.1:1002", "c": "ws://127.0.0.1:1003"}


@pytest.fixture
def config():
    return conf.load_settings({"NODE_ID": "a", "MEMBERS": ADDRESSES})


def status_of(node_id, role="follower", term=3, leader="b", applied=10, **changes):
    members = {
        name: {
            "address": address,
            "voter": True,
            "learner": False,
            "last_contact": 0.1,
            "lag": 0,
            "round_trip": 0.00123,
        }
        for name, address in ADDRESSES.items()
    }
    return {
        "node_id": node_id, "cluster_id": "f00", "role": role, "current_term": term, "leader_id": leader,
        "commit_index": applied, "last_applied": applied, "last_index": applied, "healthy": True, "problems": [],
        "members": members,
    } | changes  # fmt: skip


def asking(local, **remote):
    """A function `ask` for a cluster in which only these nodes answer."""

    def ask(target):
        found = local if target is None else remote.get({v: k for k, v in ADDRESSES.items()}[target])
        if found is None:
            raise NodeUnavailable("connection refused")
        return msgspec.convert(found, NodeStatus)

    return ask


def test_the_report_names_the_leader_and_the_unreachable_member(config):
    report = module.collect(config, asking(status_of("a", applied=7), b=status_of("b", role="leader")))
    assert report.exit_code == 0
    assert report.leader_id == "b"
    assert module.sentence(report) == "b leads in term 3."
    assert report.health == "2 of 3 up; none may fail."
    rows = {row.node_id: row for row in report.members}
    assert rows["a"].behind == 3
    assert not rows["c"].reachable
    assert rows["c"].error.text == "connection refused"


def test_the_report_names_the_newest_primary_even_without_a_leader(config):
    assert module.collect(config, asking(status_of("a"))).primary is None
    old, new = ({"node_id": name, "epoch": epoch, "address": f"host={name}"} for name, epoch in [("a", 2), ("b", 9)])
    report = module.collect(config, asking(status_of("a", primary=old), c=status_of("c", primary=new)))
    assert msgspec.to_builtins(report.primary) == new
    console = Console(file=io.StringIO(), width=200)
    console.print(module.rendered(report))
    assert "b is the primary since entry 9: host=b" in console.file.getvalue()


def test_a_host_of_the_settings_that_was_never_added_is_reported_even_if_it_is_down(config):
    members = {"a": ADDRESSES["a"], "b": ADDRESSES["b"]}
    voters = {"voters": ["a", "b"], "outgoing": [], "goal_voters": [], "learners": []}
    told = {"members": {name: {"address": address, "voter": True} for name, address in members.items()}}
    own, leader = (status_of(name, configuration=voters, **told) for name in members)
    report = module.collect(config, asking(own, b=leader | {"role": "leader"}))
    assert report.voters == report.voters_up == 2
    (condition,) = (each for each in report.conditions if each.node_id == "c")
    assert condition.name == "never_added"
    assert condition.steps[-1]["run"].endswith(f"raft add c {ADDRESSES['c']}")


@pytest.mark.parametrize("history", [{"former_members": {"c": {}}}, {"first_index": 500}], ids=["removed", "compacted"])
def test_a_removed_member_that_the_settings_still_list_gets_only_a_note(config, history):
    voters = {"voters": ["a", "b"], "outgoing": [], "goal_voters": [], "learners": []}
    members = {name: {"address": ADDRESSES[name], "voter": True} for name in "ab"}
    own, leader = (status_of(name, configuration=voters, members=members, **history) for name in members)
    report = module.collect(config, asking(own, b=leader | {"role": "leader"}))
    assert [each.name for each in report.conditions if each.node_id == "c"] == []
    assert ([row.node_id for row in report.members], report.outdated_members) == (["a", "b"], ["c"])
    console = Console(file=io.StringIO(), width=200)
    console.print(module.rendered(report))
    assert "still lists c" in console.file.getvalue()


def test_a_voter_that_the_leader_does_not_hear_is_not_up(config):
    leader = status_of("b", role="leader")
    leader["members"]["a"]["last_contact"] = 6.2
    report = module.collect(config, asking(status_of("a", leader=""), b=leader, c=status_of("c")))
    assert (report.voters_answering, report.voters_up) == (3, 2)
    assert report.health == "2 of 3 up; none may fail."
    assert [row.node_id for row in report.members if row.silent] == ["a"]


def test_an_election_and_a_lost_majority_are_reported_differently(config):
    candidates = asking(status_of("a", role="candidate", leader=""), b=status_of("b", leader=""))
    report = module.collect(config, candidates)
    assert (report.exit_code, report.leader_id) == (1, None)
    assert "election is in progress" in report.health
    report = module.collect(config, asking(status_of("a", leader="")))
    assert (report.exit_code, report.majority) == (1, False)
    assert report.health.startswith("1 of 3 up: no majority, nothing can be written")


def test_a_deposed_leader_of_an_older_term_is_not_the_leader(config):
    report = module.collect(
        config, asking(status_of("a", role="leader", term=2), b=status_of("b", role="leader", term=3))
    )
    assert report.leader_id == "b"


def test_the_exit_code_is_1_for_a_leader_without_a_majority(config):
    report = module.collect(config, asking(status_of("a", role="leader", leader="a")))
    assert report.exit_code == 1
    assert "nothing can be written" in report.health


def test_the_members_of_the_settings_are_asked_where_the_local_node_is_down(config):
    report = module.collect(config, asking(None, b=status_of("b", role="leader"), c=status_of("c")))
    assert (report.exit_code, report.leader_id) == (0, "b")


def test_the_report_says_that_no_member_answers(config):
    report = module.collect(config, asking(None))
    assert report.exit_code == 2
    assert "raft run" in module.sentence(report)


def test_members_that_the_log_knows_are_asked_and_learners_do_not_vote(config):
    local = status_of("a", role="leader", leader="a")
    local["members"]["d"] = {"address": ADDRESSES["c"], "voter": False, "learner": True, "last_contact": None, "lag": 4}
    report = module.collect(config, asking(local, b=status_of("b")))
    assert report.voters == 3
    assert {row.node_id: row.lag for row in report.members}["d"] == 4


def test_the_table_and_the_json_say_the_same(config):
    report = module.collect(config, asking(status_of("a"), b=status_of("b", role="leader")))
    text, data = io.StringIO(), io.StringIO()
    module.show(report, Output(text))
    module.show(report, Output(data, as_json=True))
    assert "unreachable" in text.getvalue()
    assert json.loads(data.getvalue())["members"][2]["reachable"] is False


FACTS = {
    "disk": {"taken": 3_000_000, "free": 8_000_000_000, "total": 10_000_000_000},
    "snapshots": {
        "pulling": {"step": "pulling a snapshot from", "from": "b", "percent": 42.4},
        "serving": {"making": None, "snapshots": []},
        "compaction": {"log_bytes": 2_000_000, "files": 3, "problem": ""},
    },
}


def test_the_terminal_shows_the_same_facts_as_the_cluster_page(config):
    behind = status_of(
        "a", applied=7, commit_index=9, problems=[Problem("disk_full", "the disk is full: no room")], **FACTS
    )
    holder = {"node": "c", "program": "manage.py migrate", "schema_lock": True, "seconds": 12.34}
    waiting = [{"node": "a", "program": "gunicorn", "schema_lock": False, "seconds": 2.0}]
    leader = status_of("b", role="leader", write_lock={"holder": holder, "waiting": waiting})
    text = io.StringIO()
    module.show(module.collect(config, asking(behind, b=leader)), Output(text), is_verbose=True)
    lines = text.getvalue().splitlines()
    assert " ".join(text.getvalue().split()).count(
        "manage.py migrate (node c) has held the write lock for a schema change for 12.3 s. "
        "Waiting: gunicorn (node a, 2.0 s)."
    )
    columns, row = (
        next(line for line in lines if "backlog" in line),
        next(line for line in lines if line.startswith("a ")),
    )
    for name in ("behind", "backlog", "trip", "log", "data", "free", "snapshot"):
        assert name in columns.split()
    for value in ("3", "2", "1.23 ms", "2.0 MB", "3.0 MB", "8.0 GB", "pulling a snapshot from b, 42 %"):
        assert f" {value} " in row
    assert lines[lines.index("a the disk is full: no room") + 1].startswith("  Free some disk space")
    assert any(line.startswith("c cannot be reached") for line in lines)
    assert lines[-2:] == ["  on c:", "    python manage.py raft run"]


def test_a_healthy_status_has_only_the_verdict_and_seven_columns(config):
    facts = {"database": "SQLite 3.40.1", "feature_version": 1, "supported_feature_version": 1}
    answers = {"b": status_of("b", role="leader", **facts), "c": status_of("c", **facts)}
    text = io.StringIO()
    module.show(module.collect(config, asking(status_of("a", **facts), **answers)), Output(text))
    summary, columns, *rows = text.getvalue().splitlines()
    assert summary.endswith("3 of 3 up; one more may fail.")
    assert columns.split() == ["node", "role", "applied", "behind", "contact", "trip", "free"]
    assert [row[0] for row in rows] == ["a", "b", "c"]


@pytest.mark.parametrize(("width", "tables"), [(80, 2), (160, 1)])
def test_a_narrow_terminal_breaks_no_word(config, width, tables):
    large = {"applied": 1_234_567, **FACTS}
    leader, candidate = status_of("b", role="leader", **large), status_of("c", role="pre_candidate", **large)
    report = module.collect(config, asking(status_of("a", **large), b=leader, c=candidate))
    console = Console(width=width, file=io.StringIO(), force_terminal=True, color_system=None)
    console.print(module.rendered(report, is_verbose=True))
    lines = console.file.getvalue().splitlines()
    assert len([line for line in lines if line.startswith("node ")]) == tables
    text = "\n".join(lines)
    for word in ("committed", "follower", "pre-candidate", "1,234,567", "ws://127.0.0.1:1003"):
        assert word in text


@pytest.mark.slow
@pytest.mark.parametrize("lacking", sorted(status_of("b") | FACTS | {"configuration": None, "warnings": None}))
def test_a_node_of_another_version_may_leave_out_any_key_of_its_status(with_admin, lacking):  # noqa: F811
    from raftlog.admin.cluster import fragment_context

    config = conf.load_settings({"NODE_ID": "a", "MEMBERS": ADDRESSES})
    configuration = {"voters": list("abc"), "outgoing": [], "goal_voters": [], "learners": []}
    whole = {"configuration": configuration, "warnings": [], "version": "1", "links": {}, **FACTS}
    for role in ("leader", "follower"):
        local, remote = status_of("a", role="leader", **whole), status_of("b", **whole)
        (local if role == "leader" else remote).pop(lacking)
        text = io.StringIO()
        report = module.collect(config, asking(local, b=remote))
        module.show(report, Output(text))
        assert "reach" in text.getvalue()
        rows = {row.node_id: row for row in report.members}
        assert [rows["a"].reachable, rows["b"].reachable, rows["c"].reachable] == [True, True, False]
        page = loader.render_to_string("admin/raftlog/cluster/_cluster.html", fragment_context(report))
        assert page.count("cannot be reached") >= 2  # the picture and the table say so of c
        assert ("unknown" in page) is (lacking == "role")
        assert ("unknown" in text.getvalue()) is (lacking == "role")


def test_the_report_says_which_hosts_hold_a_read_lease_and_why_another_does_not(config):
    own, leader = status_of("a"), status_of("b", role="leader")
    own["members"]["a"]["lease"] = "disabled"
    leader["members"]["a"]["lease"] = "idle"  # the leader only sees that it asks for none
    leader["members"]["b"]["lease"] = "held"
    leader["members"]["c"] |= {"lease": "slow", "lease_withheld": {"reason": "it has stalled", "seconds": 99.6}}
    report = module.collect(config, asking(own, b=leader, c=status_of("c")))
    assert module.lease_sentence(report) == (
        'Read lease on b. No read lease on a, because RAFTLOG["LEASES"] is off there, on the leader or on a majority. '
        "No read lease on c, because it has stalled. The lease returns in 100 s if the host keeps up."
    )
    [metric] = [each for each in of_cluster(report) if each.name == "raftlog_read_lease"]
    assert [tuple(sample.labels.values()) for sample in metric.samples] == [
        ("a", "disabled"),
        ("b", "held"),
        ("c", "slow"),
    ]
