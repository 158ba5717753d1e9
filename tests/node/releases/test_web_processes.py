"""Only a changed setting of the web server counts, and not one that has always differed or that each process makes."""

from types import SimpleNamespace

import msgspec
import pytest

from raftlog.client.loaded_release import LoadedRelease
from raftlog.node.releases import web_processes
from raftlog.node.releases.launch import Handover
from raftlog.node.releases.web_processes import DIRECTORY, WebProcesses
from raftlog.raft.log.markers import WEB_RELEASE

OWN = {"TAX": "7", "ROLE": "node"}


def release(directory="/srv/1", **changes):
    return LoadedRelease(1.0, directory, OWN | changes)


@pytest.fixture
def start(tmp_path, monkeypatch):
    """Starts the node, by hand or with the `handover` of its former program."""
    monkeypatch.setattr(web_processes, "own_release", release)

    def start(handover=None):
        launch = SimpleNamespace(is_restart=handover is not None, handover=handover or Handover())
        return WebProcesses(tmp_path, launch), launch.handover

    return start


@pytest.fixture
def differences(tmp_path):
    """Loads a web process, and returns what the node then finds."""

    def differences(web, loaded):
        (tmp_path / WEB_RELEASE).write_bytes(msgspec.json.encode(loaded))
        web._status = None  # two writes may have the same time
        assert web.poll()
        return web.compare_with_node()

    return differences


def test_a_difference_of_the_first_web_process_is_intended_until_its_value_changes(start, differences):
    web, _ = start()
    assert differences(web, release(ROLE="web")) == set()
    assert differences(web, release(ROLE="web", TAX="19", NEW="1")) == {"TAX", "NEW"}
    assert differences(web, release(ROLE="other")) == {"ROLE"}


def test_only_a_start_by_hand_accepts_a_difference(start, differences):
    web, handover = start()
    differences(web, release())
    assert differences(web, release(TAX="19")) == {"TAX"}
    assert start(handover)[0].compare_with_node() == {"TAX"}
    web, _ = start()
    assert web.compare_with_node() == set()
    assert [differences(web, each) for each in (release(), release(TAX="19"))] == [set(), {"TAX"}]


def test_a_setting_that_a_trial_has_a_third_value_of_is_ignored(start, differences):
    web, _ = start()
    differences(web, release())
    assert differences(web, release(TAX="19", ROLE="pid 2")) == {"TAX", "ROLE"}
    web.note_trial(release(ROLE="pid 3"))
    assert differences(web, release(TAX="19", ROLE="pid 4")) == {"TAX"}


def test_a_process_without_settings_is_compared_by_its_directory(start, differences):
    web, _ = start()
    assert differences(web, LoadedRelease(1.0, "/srv/1")) == set()
    assert differences(web, LoadedRelease(2.0, "/srv/2")) == {DIRECTORY}


def test_half_a_report_is_read_again(start, tmp_path):
    web, _ = start()
    (tmp_path / WEB_RELEASE).write_bytes(msgspec.json.encode(release())[:20])
    assert not web.poll()
    (tmp_path / WEB_RELEASE).write_bytes(msgspec.json.encode(release()))
    assert (web.poll(), web.poll(), web.latest) == (True, False, release())


def test_an_intended_difference_may_change_with_a_release_that_changes_the_nodes_value_too(
    start, differences, monkeypatch
):
    web, handover = start()
    differences(web, release(ROLE="web"))
    monkeypatch.setattr(web_processes, "own_release", lambda: release(ROLE="node 2"))
    web, _ = start(handover)
    assert differences(web, release(ROLE="web 2", TAX="19")) == {"TAX"}
    assert differences(web, release(ROLE="other")) == {"ROLE"}


def test_an_intended_difference_may_change_with_a_release_that_is_started_by_hand(start, differences):
    differences(start()[0], release(ROLE="former web"))
    web, _ = start()
    assert differences(web, release(ROLE="web", TAX="19")) == {"TAX"}


def test_a_process_without_settings_ends_no_intended_difference(start, differences):
    web, _ = start()
    for loaded in release(ROLE="web"), LoadedRelease(2.0, "/srv/1"), release(ROLE="web"):
        assert differences(web, loaded) == set()
