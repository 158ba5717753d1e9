"""With DEBUG off, the key of `startproject` counts like a short one, but only where a node is to run."""

import pytest
from django.core.exceptions import ImproperlyConfigured
from django.core.management import CommandError

from raftlog.conf import load_settings
from raftlog.conf.weak_keys import check_keys
from tests.management.running import raft

STARTER_KEY = "django-insecure-" + "x" * 50
CLUSTER = {"NODE_ID": "a", "MEMBERS": {"a": "ws://127.0.0.1:1", "b": "ws://127.0.0.1:2"}}


@pytest.mark.parametrize("place", ["SECRET_KEY", "SECRET_KEY_FALLBACKS", "SECRET_KEYS"])
def test_a_starter_key_is_refused_with_peers_and_named_without(settings, place):
    own = {place: [STARTER_KEY]} if place == "SECRET_KEYS" else {}
    setattr(settings, place, STARTER_KEY if place == "SECRET_KEY" else [STARTER_KEY])
    settings.RAFTLOG = own
    [warning] = check_keys(load_settings())
    assert [place in warning.message, STARTER_KEY in str(warning)] == [True, False]
    settings.RAFTLOG = own | CLUSTER
    loaded = load_settings()  # as in a project's tests
    with pytest.raises(ImproperlyConfigured, match="startproject"):
        check_keys(loaded)
    settings.DEBUG = True
    assert check_keys(loaded) == []


def test_a_starter_key_does_not_matter_if_the_cluster_has_keys_of_its_own(settings):
    settings.SECRET_KEY, settings.RAFTLOG = STARTER_KEY, CLUSTER | {"SECRET_KEYS": ["a key of raftlog's own"]}
    assert check_keys(load_settings()) == []


@pytest.mark.parts
def test_deploy_refuses_a_starter_key(settings, tmp_path):
    settings.SECRET_KEY, settings.RAFTLOG = STARTER_KEY, CLUSTER
    with pytest.raises(CommandError, match="SECRET_KEY was written by `startproject`"):
        raft("deploy", "--output", str(tmp_path))
