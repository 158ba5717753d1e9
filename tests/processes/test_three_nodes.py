"""Three nodes of the demo site: what a user does with them, and sees."""

import json
import sys
import urllib.parse
import urllib.request
from contextlib import closing
from http.cookiejar import CookieJar
from pathlib import Path

import pytest

from raftlog.exceptions import RaftlogError
from raftlog.raft.consensus.entries import OPEN_SESSION, client_payload
from raftlog.raft.server.ports import APPLIED, UNKNOWN
from raftlog.testing.processes import leader_of
from raftlog.utils import clock
from tests.hosts import HostCluster

pytestmark = pytest.mark.processes

MANAGE = [sys.executable, str(Path(__file__).parents[2] / "manage.py")]
IMPORTS = """
from demo_site.bank.commands import open_account
from demo_site.bank.models import Account
from raftlog.exceptions import NotProposed, OutcomeUnknown
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with HostCluster(
        3, tmp_path_factory.mktemp("nodes"), settings_module="demo_site.settings", command=MANAGE
    ) as cluster:
        cluster.begin()
        yield cluster


def shell(node, code):
    """Run in `manage.py shell` on that node's host; returns what it printed."""
    return node.shell(IMPORTS + code)


def test_a_command_proposed_on_a_follower_returns_and_the_next_read_there_sees_it(cluster):
    follower = cluster.followers[0]
    code = "open_account.propose(name='ada', balance=100)\nprint(Account.objects.get(name='ada').balance)"
    assert shell(follower, code) == "100"
    cluster.wait_all_applied(30)
    for node in cluster:
        assert node.query("SELECT balance FROM bank_account WHERE name = 'ada'") == [(100,)]


def test_the_status_names_the_leader_from_any_host(cluster):
    leader = cluster.wait_for_leader(30)
    one, other = cluster.followers
    report = json.loads(one.manage("raft", "status", "--json"))
    assert report["leader_id"] == leader
    assert report["voters_answering"] == 3
    assert all(row["reachable"] for row in report["members"])
    assert f"{leader} leads in term" in other.manage("raft", "status")


def test_the_site_is_served_by_every_node_and_its_forms_propose(cluster):
    follower = cluster.followers[0]
    browser = urllib.request.build_opener(urllib.request.HTTPCookieProcessor(CookieJar()))
    with closing(browser.open(follower.http_address + "/", timeout=20)) as page:
        text = page.read().decode()
    assert f"The bank on node {follower.node_id}" in text
    token = text.partition('name="csrfmiddlewaretoken" value="')[2].partition('"')[0]
    key = text.partition('name="key" value="')[2].partition('"')[0]
    form = {"csrfmiddlewaretoken": token, "key": key, "action": "open", "name": "grace", "balance": "7"}
    with closing(browser.open(follower.http_address + "/", urllib.parse.urlencode(form).encode(), timeout=20)) as page:
        text = page.read().decode()
    assert "Opened an account for grace." in text
    assert ">grace</td>" in text


def test_a_leader_without_answers_steps_down_and_its_callers_get_one(cluster):
    """The leader hears nothing any more, while every connection stays open: its followers' processes are paused."""
    leader = cluster.wait_for_leader(40)
    others = [node for node in cluster if node.node_id != leader]
    answered = []
    client = cluster[leader].client()
    for node in others:
        node.pause()
    paused_at = clock.monotonic()
    client.propose(
        [client_payload(kind=OPEN_SESSION, session=b"waiting caller 1", sequence=0, acknowledged_below=0, body=b"")],
        3.0,
        answered.extend,
    )
    cluster.wait_for(lambda found: leader_of(found) is None, 20, "the leader steps down")
    # An election timeout (0.5 s), and what a busy machine needs to run the timer and this test.
    assert clock.monotonic() - paused_at < 5
    deadline = clock.monotonic() + 20
    while not answered:
        assert clock.monotonic() < deadline, "the caller was not answered although nobody leads"
        clock.sleep(0.05)
    assert answered[0].status == UNKNOWN
    for node in others:
        node.resume()
    cluster.wait_for_leader(40)
    later = []
    client.propose(
        [client_payload(kind=OPEN_SESSION, session=b"waiting caller 2", sequence=0, acknowledged_below=0, body=b"")],
        30.0,
        later.extend,
    )
    cluster.wait_for(lambda found: bool(later), 40, "writes continue")
    assert later[0].status == APPLIED
    cluster.wait_all_applied(30)


def test_without_a_majority_a_proposal_ends_in_time_and_says_so_and_continues_after_one_returns(cluster):
    survivor, *lost = cluster
    cluster.kill([node.node_id for node in lost])
    code = """
try:
    open_account.using(timeout=2).propose(name='eve')
except (NotProposed, OutcomeUnknown) as error:
    print(type(error).__name__, error)
"""
    started_at = clock.monotonic()
    answer = shell(survivor, code)
    assert clock.monotonic() - started_at < 15  # of which most is Python's start
    assert answer.startswith(("NoLeader", "OutcomeUnknown")), answer
    with pytest.raises(RaftlogError, match=r"ended with 1:(?s:.*)No leader\. 1 of 3 up: no majority"):
        survivor.manage("raft", "status")
    lost[0].start()
    cluster.wait_for_leader(30)
    assert shell(survivor, "open_account.propose(name='dan', balance=5)\nprint('done')") == "done"
    lost[1].start()
    cluster.wait_all_applied(30)
