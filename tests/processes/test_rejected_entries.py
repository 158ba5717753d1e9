"""Every type of entry gets a result, whichever hosts' databases reject it, and the cluster keeps accepting writes.

Rule: always a result.
"""

import json
import subprocess

import pytest

from tests.processes.gate import OPEN, REJECTS, WAITS
from tests.processes.rejecting_site import BOUND, running, site

__all__ = ["running", "site"]  # fixtures

pytestmark = [pytest.mark.processes, pytest.mark.long("clusters")]

KINDS = ["transaction", "command", "schema", "session"]
REJECTION = {"sqlite": "user-defined function raised exception", "postgresql": "the gate is shut"}


def skip_rows_on_postgresql(site, kind, kinds=("transaction", "command")):
    if site.vendor == "postgresql" and kind in kinds:
        pytest.skip("no host can reject what the primary has committed: see the test of that")


@pytest.mark.parametrize(("kind", "names"), [("transaction", "c"), ("command", "bc")])
def test_followers_that_reject_what_the_primary_has_committed_say_so_and_get_it_once_they_are_fixed(site, kind, names):
    if site.vendor == "sqlite":
        pytest.skip("SQLite has no primary")
    site.set_gate(names, REJECTS)
    assert site.write("a", kind, f"committed_{kind}") == "ok"
    site.cluster.wait_for(lambda found: REJECTION[site.vendor] in str(found["c"]), BOUND, "c reports the error")
    site.set_gate(names, OPEN)
    site.assert_in_sync()
    assert site.has_row(f"committed_{kind}")


@pytest.mark.parametrize("kind", KINDS)
def test_an_entry_that_all_hosts_reject_fails_for_its_caller(site, kind):
    skip_rows_on_postgresql(site, kind, ("transaction", "command", "schema"))
    site.set_gate("abc", REJECTS)
    assert REJECTION[site.vendor] in site.write("a", kind, f"all_{kind}")
    for name in "abc":
        assert site.write(name, "ungated", f"after_{kind}_{name}") == "ok"
    site.assert_in_sync()
    assert not site.has_row(f"all_{kind}")


@pytest.mark.parametrize("kind", KINDS)
def test_a_host_that_alone_rejects_an_entry_is_named_and_catches_up_once_it_is_fixed(site, kind):
    skip_rows_on_postgresql(site, kind)
    site.set_gate("c", REJECTS)
    assert site.write("a", kind, f"one_{kind}") == "ok"
    site.cluster.wait_for(lambda found: REJECTION[site.vendor] in str(found["c"]), BOUND, "c reports the error")
    for name in "ab":
        assert site.write(name, "ungated", f"meanwhile_{kind}_{name}") == "ok"
    site.set_gate("c", OPEN)
    site.assert_in_sync()
    assert site.has_row(f"one_{kind}") == (kind in ("transaction", "command"))


def test_a_caller_waits_beyond_its_time_limit_while_its_committed_entry_is_applied(site):
    node = site.cluster["b"]
    notify = "run('NOTIFY slow')" if site.server else ""  # otherwise only the primary would have to apply it
    code = (
        "from django.db import transaction\n"
        "from tests.processes.gate.views import *\n"
        "from raftlog.client.node_log import log_for\n"
        "run('UPDATE ungated SET name = %s', 'before')\n"
        "log_for('default').timeout = 1.0\n"
        "print('proposing'), input()\n"
        f"with transaction.atomic(): ENTRIES['transaction']('slow'); {notify}"
    )
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen([*node.command, "shell", "-v", "0", "-c", code], env=node.environment, **pipes) as caller:
        assert caller.stdout.readline() == "proposing\n"
        site.set_gate("b", WAITS)
        with pytest.raises(subprocess.TimeoutExpired):
            caller.communicate("\n", timeout=4.0)  # more than the time limit and every grace period
        site.set_gate("b", OPEN)
        assert caller.wait(BOUND) == 0
    site.assert_in_sync()
    assert site.has_row("slow")


def test_a_commit_on_postgresql_does_not_wait_for_its_own_host(site):
    if not site.server:
        pytest.skip("SQLite has no primary")
    site.set_gate("b", WAITS)
    assert site.write("b", "transaction", "early") == "ok"
    assert not site.sql("b", "SELECT 1 FROM gated WHERE name = 'early'")
    site.set_gate("b", OPEN)
    site.assert_in_sync()
    assert site.has_row("early")


@pytest.mark.parametrize("kind", ["transaction", "command"])
def test_an_acknowledged_write_that_the_majority_rejects_is_saved_and_reported(site, kind):
    skip_rows_on_postgresql(site, kind)
    node, value = site.cluster["a"], f"lost_{kind}"
    site.set_gate("bc", REJECTS)
    assert site.write("a", kind, value) == "ok"
    site.cluster.wait_for(lambda found: "acknowledged writes may be lost" in str(found["a"]), BOUND, "a warns")
    assert site.write("b", "ungated", f"after_{value}") == "ok"
    site.assert_in_sync()
    assert not site.has_row(value)
    (path,) = (node.settings.data_dir / "lost-writes").iterdir()
    saved = json.loads(path.read_text())
    (entry,) = saved["entries"]
    assert [change["values"]["name"] for change in entry["changes"]] == [value]
    assert "CRITICAL raftlog.divergence: a: acknowledged writes may be lost" in node.log_file.read_text()
    assert path.name in "".join(node.manage("raft", "status").split())
    path.unlink()
    site.set_gate("abc", OPEN)
    assert site.write("a", kind, f"again_{kind}") == "ok"
