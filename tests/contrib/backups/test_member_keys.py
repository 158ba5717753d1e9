"""Nothing is stored unencrypted while any member has keys, and the status reports keys that do not fit together."""

import dataclasses
import io

import pytest
from pyrage.x25519 import Identity

from raftlog.contrib.backups.encryption import key_fingerprints
from raftlog.contrib.backups.errors import KeyUnavailable
from raftlog.contrib.backups.member_keys import MemberKeys, _keys_in
from raftlog.exceptions.proposals import NodeUnavailable
from raftlog.operations.status.report import NodeStatus
from raftlog.raft.consensus.configuration import Configuration, Server
from tests.contrib.backups.fakes import CLUSTER_ID, FakeNode
from tests.operations.status import reports

OLD, NEW = str(Identity.generate()), str(Identity.generate())
DOWN = None


def start_node(settings, keys, **answers):
    """Start the component on the node "a", whose peers give these answers."""

    def send(peer, request):
        if answers[peer] is DOWN:
            raise NodeUnavailable(peer)
        return NodeStatus(parts={"backups": {"keys": answers[peer] or []}})

    node = FakeNode(settings)
    node.configuration = Configuration(CLUSTER_ID, {name: Server(f"ws://{name}") for name in ("a", *answers)}, ("a",))
    settings = dataclasses.replace(settings, node_id="a", backup_encryption_keys=keys)
    component = MemberKeys(settings, node, send, lambda name, error: None)
    component.start()
    return component


def can_store_unencrypted(store):
    try:
        store.storage.save("shop/file", io.BytesIO(b"rows"))
    except KeyUnavailable:
        assert store.storage.listdir("shop") == ([], [])
        return False
    store.storage.delete("shop/file")
    return True


def test_a_shell_needs_keys_until_the_only_node_has_started_without_them(shop, store):
    start_node(shop, [OLD])
    assert not can_store_unencrypted(store)
    start_node(shop, [])
    assert can_store_unencrypted(store)


def test_the_keys_of_another_member_count_until_all_members_say_that_they_have_none(shop, store):
    for b, c, expected in [([], DOWN, True), ([], ["key"], False), ([], DOWN, False), ([], [], True)]:
        start_node(shop, [], b=b, c=c).refresh()
        assert can_store_unencrypted(store) == expected


def differences(shop, *keys):
    def status(node_id, own):
        fingerprints = key_fingerprints(dataclasses.replace(shop, backup_encryption_keys=own))
        return reports.status(
            node_id, role="leader" if node_id == "b" else "follower", parts={"backups": {"keys": fingerprints or []}}
        )

    statuses = {node_id: status(node_id, own) for node_id, own in zip("abc", keys, strict=False)}
    report = reports.report_of(reports.settings(), **statuses)
    assert "AGE-SECRET" not in repr(report)
    return [each.text.partition(": ")[2] for each in report.conditions if each.name == "backup_keys_differ"]


@pytest.mark.parametrize(
    ("before", "after"), [([], []), ([OLD], [OLD, NEW]), ([OLD, NEW], [NEW, OLD]), ([NEW, OLD], [NEW])]
)
def test_the_status_is_silent_during_the_documented_rotation(shop, before, after):
    assert differences(shop, after, before, before) == []
    assert differences(shop, after, after) == []  # c is down


def test_the_status_names_a_member_that_cannot_decrypt(shop):
    assert differences(shop, [OLD], [OLD], []) == ["c cannot decrypt the files of a and b."]
    assert differences(shop, [NEW, OLD], [OLD, NEW], [OLD]) == ["c cannot decrypt the files of a."]


def test_a_member_that_cannot_report_its_keys_is_not_taken_to_have_none(shop, store):
    member = start_node(shop, [OLD])
    member.isolate()
    with member.calling("status"):
        raise KeyError("unforeseen")
    with pytest.raises(KeyUnavailable, match="node b cannot report its keys"):
        _keys_in(NodeStatus(node_id="b", warnings=member.failure_warnings()))
