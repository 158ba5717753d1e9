"""An operator follows a repair from the pages alone, on an English site and on a German one.

The tests leave screenshots of each step in their temporary directories.
"""

import re
import sqlite3
from contextlib import closing

import pytest

from tests.browser.pages import browser, follow
from tests.browser.two_languages import look_at, open_tab, site

__all__ = ["browser", "open_tab", "site"]  # the fixtures

pytestmark = [pytest.mark.long("browser"), pytest.mark.timeout(600)]

STOP, REPAIR, RUN = "stop the node", "python manage.py raft repair --database", "python manage.py raft run"


def divergences(tab):
    """Return the node and the steps of each item under "Needs attention"."""
    items = tab.page.locator("#rl-attention li").all()
    return [(item.locator("strong").inner_text(), item.locator("span + code").all_inner_texts()) for item in items]


def compare(tab, summary):
    tab.open("consistency")
    follow(tab, "input[value='Compare the rows of all nodes']")
    tab.wait_for_text(".rl-health", summary)


def test_a_repair_is_followed_from_the_divergence_to_the_green_page(site, open_tab, tmp_path):
    site.leader.shell("from demo_site.bank.commands import open_account; open_account.propose(name='Ada')")
    site.wait_all_applied()
    other, edited = site.followers
    name = edited.node_id
    tab, own_tab = open_tab(other), open_tab(edited)

    def check_every_page(step, steps, state):
        for page in ("cluster", "consistency"):
            tab.open(page)
            assert divergences(tab) == [(f"{name}:", steps)], page
            assert tab.text("#content").count("raft repair") == 1, page
            look_at(tab, tmp_path / f"{step}-{page}")
        tab.open("members")
        assert tab.text(f"tr[data-node={name}] [data-label=Role]") == state
        look_at(tab, tmp_path / f"{step}-members")

    with closing(sqlite3.connect(edited.database, timeout=30)) as raw, raw:
        raw.execute("UPDATE bank_account SET balance = 7 WHERE name = 'Ada'")
    compare(tab, f"The data on {name} differs")
    site.leader.shell("from demo_site.bank.commands import pay_in; pay_in.propose(name='Ada', amount=1)")
    site.wait_for(lambda found: name in found[other.node_id]["differing_peers"], 60, "a peer knows of the divergence")
    site.wait_for(lambda found: "diverged" in found[other.node_id]["differing_peers"][name], 60, "it is the node's own")
    check_every_page("diverged", [STOP, REPAIR, RUN], "diverged")

    assert own_tab.page.goto(f"{own_tab.address}/admin/bank/account/").status == 503
    assert "out of service, because its database has diverged" in own_tab.text(".errornote")
    assert divergences(own_tab) == [(f"{name}:", [STOP, REPAIR, RUN])]
    look_at(own_tab, tmp_path / "outage")

    edited.stop()
    check_every_page("stopped", [REPAIR, RUN], "diverged, not responding")

    tab.open("cluster")
    edited.manage("raft", "repair", "--database", "--noinput", "--move-aside", "all")
    edited.start()
    tab.wait_for_text("#rl-health.rl-well", "3 of 3 up")
    assert divergences(tab) == []
    site.wait_all_applied()
    tab.open("consistency")
    assert "This result is outdated" in tab.text("#rl-compared")
    assert tab.page.is_visible(".rl-health.rl-unknown")
    assert not re.search("differs|diverged|raft repair", tab.text("#content"))
    look_at(tab, tmp_path / "repaired-consistency")

    compare(tab, "a, b, c are identical")
    assert tab.page.is_visible(".rl-health.rl-well")
    assert own_tab.page.reload().status == 200


def test_a_transfer_to_a_node_that_has_just_died_says_that_it_failed(site, open_tab, tmp_path):
    other, dead = site.followers
    tab = open_tab(other)
    tab.open("members")
    follow(tab, f"button[aria-label='Make leader: {dead.node_id}']")
    dead.kill()
    follow(tab, ".raftlog input[type=submit]")
    assert f"failed: {dead.node_id} did not take over" in tab.text(".messagelist .error [lang=en]")
    look_at(tab, tmp_path / "transfer-failed")
