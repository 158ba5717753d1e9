"""A host whose applier is held back gives no stale answer, whichever way it is read (rule: fresh reads)."""

import select

import pytest
from prometheus_client.parser import text_string_to_metric_families

from raftlog.operations.status.requests import GetMetrics
from tests.marks import POSTGRESQL
from tests.processes.gate import OPEN, WAITS
from tests.processes.rejecting_site import running, site
from tests.processes.shelf.holder import Application
from tests.waiting import wait_until

__all__ = ["running", "site"]
pytestmark = [pytest.mark.processes, pytest.mark.long("clusters")]

MANY_ROWS = "WITH RECURSIVE up (n) AS (SELECT 2 UNION ALL SELECT n + 1 FROM up WHERE n < 3000) SELECT n, '' FROM up"
HELD_FOR = 0.1  # seconds in which a read that does not wait would have answered


def test_every_way_to_read_waits_for_a_commit_that_its_host_has_not_applied(site):
    site.cluster["a"].manage("raft", "transfer", "a")
    site.cluster["a"].shell(f'from tests.processes.gate.views import run\nrun("INSERT INTO ungated {MANY_ROWS}")')
    found = {}
    with Application(site.cluster["b"], "tests.processes.gate.reader") as reader:
        for number, way in enumerate(reader.run("list(WAYS)")):
            name = f"row_{number}_"
            wait_until(lambda: reader.run("has_lease()") is True, "b holds a lease")
            site.set_gate("b", WAITS)
            assert site.write("a", "transaction", name) == "ok"
            assert reader.run(f"read({way!r}, {name!r})") == "reading"
            select.select([reader.process.stdout], [], [], HELD_FOR)
            site.set_gate("b", OPEN)
            found[way] = reader.answer()
    assert len(found) > 15
    assert {way: answer for way, answer in found.items() if answer is not True} == {}


def forwarded_queries(host):
    families = text_string_to_metric_families(host.client().send(GetMetrics()))
    return next(family.samples[0].value for family in families if family.name == "raftlog_forwarded_queries")


@pytest.mark.parametrize("running", [POSTGRESQL], indirect=True)
def test_a_query_runs_on_the_primary_while_its_host_is_held_up(site):
    """The gate stays shut, so only the primary has the row (rule: forwarded queries)."""
    follower = site.cluster["b"]
    ways = ["all()", "cursor", "connection_created", "stream()", "COPY of a query"]
    with Application(follower, "tests.processes.gate.reader") as reader:
        wait_until(lambda: reader.run("has_lease()") is True, "b holds a lease")
        before = forwarded_queries(follower)
        site.set_gate("b", WAITS)
        assert site.write("a", "transaction", "forwarded") == "ok"
        for way in ways:
            assert reader.run(f"read({way!r}, 'forwarded')") == "reading"
            assert reader.answer() is True, way
        assert site.sql("b", "SELECT name FROM gated WHERE name = 'forwarded'") == []
        wait_until(lambda: forwarded_queries(follower) >= before + len(ways), "the node has counted the queries")

        assert reader.run("read('iterator()', 'forwarded')") == "reading"  # this waits, and does not go back in time
        site.set_gate("b", OPEN)
        assert reader.answer() is True
