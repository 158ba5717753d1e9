"""A restore is refused while a member of the old cluster is running, and is found by one that starts later."""

from types import SimpleNamespace

import pytest
from django.core.management import CommandError

from raftlog.exceptions.transport import HandshakeRefused, TlsFailed, TransportError
from raftlog.operations.recovery.cluster_ids import find_metadata
from raftlog.raft.consensus.configuration import Server, encode_configuration
from raftlog.raft.transport import close_codes
from tests.apply.log import CLUSTER
from tests.contrib.backups.restored import MEMBERS
from tests.contrib.backups.site import FROM_STORAGE, REPLACE, site

__all__ = ["site"]  # the fixture

pytestmark = pytest.mark.parametrize("replicated", ["sqlite"], indirect=True)

MEMBER = SimpleNamespace(cluster_id=CLUSTER)
REFUSAL = r"(?s)second cluster.*raft replace a ws://a:1.*raft recover.*--drill.*stop all nodes"


@pytest.fixture(autouse=True)
def members(site, settings):
    settings.RAFTLOG = settings.RAFTLOG | {"MEMBERS": {"a": "ws://a:1", "b": "ws://b:1"}}


@pytest.mark.parametrize(
    ("address", "answer"),
    [
        ("ws://b:1", MEMBER),
        ("ws://a:1", MEMBER),  # this is a spare machine with a's settings
        ("ws://x", MEMBER),  # only the backup names it
        ("ws://x", HandshakeRefused(close_codes.WRONG_SECRET, "wrong secret")),
        ("ws://b:1", HandshakeRefused(close_codes.WRONG_VERSION, "wrong version")),
        ("ws://b:1", HandshakeRefused(close_codes.WRONG_CLUSTER, "wrong cluster")),
        ("ws://b:1", HandshakeRefused(close_codes.TIMEOUT, "timeout")),
        ("ws://b:1", TlsFailed("unknown certificate")),
    ],
)
def test_a_running_member_prevents_a_restore_but_not_a_drill(site, answers, address, answer):
    answers[address] = answer
    for arguments in ((site.first_backup, *REPLACE), FROM_STORAGE):
        with pytest.raises(CommandError, match=REFUSAL):
            site.restore(*arguments)
    assert find_metadata(site.settings.data_dir) is None
    assert "id is drill-" in site.restore(*FROM_STORAGE, "--drill")


def test_a_member_that_only_the_archive_names_prevents_a_restore(site, answers):
    site.log.raw(encode_configuration(MEMBERS.with_server("y", Server("ws://y", "e" * 32), voter=True)))
    site.archive()
    answers["ws://y"] = MEMBER
    with pytest.raises(CommandError, match="y at ws://y answers"):
        site.restore(*FROM_STORAGE)


@pytest.mark.parametrize(
    ("address", "answer"),
    [
        ("ws://b:1", SimpleNamespace(cluster_id="")),
        ("ws://b:1", SimpleNamespace(cluster_id="drill-1")),
        ("ws://b:1", TimeoutError()),
        ("ws://b:1", TransportError("server rejected WebSocket connection: HTTP 502")),
        ("ws://x", HandshakeRefused(close_codes.WRONG_CLUSTER, "wrong cluster")),
    ],
)
def test_anything_else_at_a_members_address_does_not_count(site, answers, address, answer):
    answers[address] = answer
    assert "The new cluster's id is" in site.restore(site.first_backup, *REPLACE)


def test_a_restore_on_an_empty_host_records_what_it_has_replaced(site):
    site.lose_database()
    site.restore(site.first_backup)
    assert find_metadata(site.settings.data_dir).replaced_incarnations == (CLUSTER, MEMBERS.servers["x"].incarnation)
