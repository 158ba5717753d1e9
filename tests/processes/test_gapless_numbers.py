"""Two recipes of docs/howto/recipes.md issue numbers on three hosts at once, while the leader is killed."""

import contextlib
import re
import shlex

import pytest

from tests.hosts import TIMEOUT
from tests.processes.recipe_project import SETUPS, begin, in_background, recipe_project
from tests.recipes import recipe
from tests.waiting import wait_until

pytestmark = pytest.mark.long("scenarios")

PAGE = "docs/howto/recipes.md"
MODELS = """
class Invoice(ReplicatedModel):
    number = models.PositiveBigIntegerField()
    reference = models.CharField(max_length=40, unique=True)
"""
# Uses a command and a transaction in turn. Every third invoice repeats a reference, and fails after it has its number.
ISSUER = """
import itertools, os, time
from django.db import IntegrityError, OperationalError, close_old_connections
from raftlog.exceptions import NotProposed, OutcomeUnknown
from shop import commands, invoices

for attempt in itertools.count():
    if os.path.exists("stop"):
        break
    kind, issue = ("command", commands.issue.propose) if attempt % 2 else ("transaction", invoices.issue)
    reference = f"{os.environ['RAFTLOG_NODE_ID']}-{attempt - (attempt % 3 == 2)}"
    try:
        print("issued", kind, reference, issue(reference), flush=True)
    except IntegrityError:
        print("rolled back", kind, flush=True)
    except (NotProposed, OutcomeUnknown, OperationalError):
        close_old_connections()
    time.sleep(0.02)
"""


@pytest.mark.parametrize("setup", SETUPS)
def test_numbers_have_no_gap_although_the_leader_is_killed(tmp_path, setup):
    files = {"shop/commands.py": recipe(PAGE, "commands"), "shop/invoices.py": recipe(PAGE, "transaction")}
    settings = recipe(PAGE, "sequences-settings")
    project = recipe_project(tmp_path, setup, settings=settings, models=MODELS, files=files)
    with project as cluster, contextlib.ExitStack() as stack:
        begin(cluster)
        script = f"manage.py shell -c {shlex.quote(ISSUER)}"
        issuers = [stack.enter_context(in_background(cluster, host, script)) for host in cluster]

        def output(host):
            return (host.directory / "background.log").read_text()

        def wait_for_each_outcome():
            starts = {host: len(output(host)) for host in cluster}
            outcomes = [f"{end} {kind}" for end in ("issued", "rolled back") for kind in ("command", "transaction")]

            def is_reached():
                assert [issuer.poll() for issuer in issuers] == [None] * 3, [output(host) for host in cluster]
                return all(outcome in output(host)[starts[host] :] for host in cluster for outcome in outcomes)

            wait_until(is_reached, "each host has issued and rolled back numbers in both ways")

        wait_for_each_outcome()
        leader = cluster.leader
        leader.kill()
        cluster.wait_for_leader(TIMEOUT, other_than=[leader.node_id])
        cluster.restart_stopped()
        wait_for_each_outcome()
        (cluster.project / "stop").touch()
        assert [issuer.wait(TIMEOUT) for issuer in issuers] == [0] * 3
        cluster.wait_all_applied(TIMEOUT)

        found = re.findall(r"issued \w+ (\S+) (\d+)", "".join(map(output, cluster)))
        acknowledged = {reference: int(number) for reference, number in found}
        for host in cluster:
            issued = dict(host.query("SELECT reference, number FROM shop_invoice"))
            assert sorted(issued.values()) == list(range(1, len(issued) + 1))
            assert issued.items() >= acknowledged.items()
            assert host.query("SELECT last FROM sequences_sequence") == [(len(issued),)]
