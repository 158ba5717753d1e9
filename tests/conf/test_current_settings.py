"""A process reads its settings once, and again after they have changed."""

import pytest

from raftlog.conf import SettingsError, current_settings


def test_the_settings_are_read_once():
    assert current_settings() is current_settings()


def test_they_follow_the_settings_that_a_test_overrides(settings):
    settings.RAFTLOG = {"NODE_ID": "a"}
    before = current_settings()
    settings.SECRET_KEY = "another key, from which raftlog derives its own"
    assert current_settings().secret_keys != before.secret_keys
    settings.RAFTLOG = {"NODE_ID": "b"}
    assert (before.node_id, current_settings().node_id) == ("a", "b")


def test_a_mistake_is_raised_each_time(settings):
    settings.RAFTLOG = {"NODE": "a"}
    for _ in range(2):
        with pytest.raises(SettingsError, match="unknown key 'NODE'"):
            current_settings()
