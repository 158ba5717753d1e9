"""The name and the address that `raft run --temporary` chooses, and what it refuses."""

from contextlib import closing

import pytest
from django.core.exceptions import ImproperlyConfigured

from raftlog.checks import check_caches
from raftlog.conf import SettingsError, load_settings
from raftlog.conf.temporary import FILE_NAME
from raftlog.exceptions.storage import IdentityMismatch
from raftlog.node import temporary_identity
from raftlog.node.temporary_identity import become_temporary
from raftlog.operations.certificates import made_certificates
from raftlog.raft.log.storage import open_storage


@pytest.fixture
def options(settings, tmp_path, monkeypatch):
    monkeypatch.setattr(temporary_identity, "refuse_unreplicated", lambda settings: None)  # it is the test database
    members = {"a": "ws://127.0.0.1:8001", "b": "ws://127.0.0.1:8002"}
    settings.RAFTLOG = {"MEMBERS": members, "DATA_DIR": tmp_path / "raft", "SECRET_KEYS": ["k" * 32]}
    return settings.RAFTLOG


def test_every_process_of_the_host_gets_the_name_and_a_restart_keeps_it(options):
    with pytest.raises(SettingsError, match="raft run --temporary"):
        load_settings()
    chosen = become_temporary(None)
    assert load_settings() == chosen
    assert chosen.is_temporary
    assert not chosen.leases
    assert become_temporary(None).node_id == chosen.node_id


def test_a_voters_name_and_address_in_the_settings_are_not_used(options):
    options |= {"NODE_ID": "a", "ADDRESS": options["MEMBERS"]["a"]}
    chosen = become_temporary(None)
    assert chosen.node_id not in chosen.members
    assert chosen.address not in chosen.members.values()


def test_an_identity_that_cannot_be_read_does_not_fall_back_to_a_voters_name(options):
    options["NODE_ID"] = "a"
    (options["DATA_DIR"] / FILE_NAME).mkdir(parents=True)  # even root cannot read that as a file
    with pytest.raises(SettingsError, match="cannot be read"):
        load_settings()


def test_the_address_follows_bind_unless_it_is_given(options):
    options["BIND"] = ":9000"
    assert become_temporary(None).address == "ws://127.0.0.1:9000"
    assert become_temporary(("127.0.0.2", 9001)).address == "ws://127.0.0.2:9001"
    options["ADDRESS"] = "ws://worker.example:80"
    assert become_temporary(None).address == "ws://worker.example:80"


def test_it_makes_its_own_certificate(options):
    options["MEMBERS"] = {"a": "wss://127.0.0.1:8001"}
    assert made_certificates(become_temporary(None))


def test_the_checks_for_several_hosts_run_beside_a_single_voter(options, settings):
    settings.CACHES = {"default": {"BACKEND": "django.core.cache.backends.locmem.LocMemCache"}}
    del options["MEMBERS"]["b"]
    become_temporary(None)
    assert [message.id for message in check_caches(None)] == ["raftlog.W002"]


def test_a_permanent_members_directory_is_refused(options):
    options["NODE_ID"] = "a"
    open_storage(options["DATA_DIR"], node_id="a", new_incarnation="1" * 32, segment_bytes=4096).close()
    with pytest.raises(IdentityMismatch, match="permanent member"):
        become_temporary(None)
    assert load_settings().node_id == "a"


def test_the_refusal_does_not_advise_to_stop_a_permanent_member_that_is_running(options):
    options["NODE_ID"] = "a"
    storage = open_storage(options["DATA_DIR"], node_id="a", new_incarnation="1" * 32, segment_bytes=4096)
    with closing(storage), pytest.raises(IdentityMismatch, match="permanent member"):
        become_temporary(None)


def test_another_vendor_is_refused_before_anything_is_written(options, monkeypatch):
    monkeypatch.setattr(temporary_identity, "vendor_of", lambda settings: "postgresql")
    with pytest.raises(ImproperlyConfigured, match="requires SQLite"):
        become_temporary(None)
    assert not options["DATA_DIR"].exists()


def test_settings_without_members_are_refused(options):
    del options["MEMBERS"]
    with pytest.raises(ImproperlyConfigured, match="RAFTLOG_MEMBERS"):
        become_temporary(None)
