"""The handshake: which sides may talk to each other, and the reasons that the others get."""

from dataclasses import replace
from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftlog.exceptions.transport import HandshakeRefused
from raftlog.raft.transport import handshake as module
from raftlog.raft.transport.close_codes import (
    BAD_FRAME,
    BAD_TAG,
    FRAME_TOO_LARGE,
    UNKNOWN_NODE,
    WRONG_CLUSTER,
    WRONG_NODE,
    WRONG_SECRET,
    WRONG_VENDOR,
    WRONG_VERSION,
)
from raftlog.raft.transport.frames import PEER_CODEC
from raftlog.raft.transport.handshake import (
    CLIENT,
    MAX_HANDSHAKE_BYTES,
    PEER,
    ClientHandshake,
    Identity,
    ServerHandshake,
)
from tests.raft.transport.conftest import identity, vote
from tests.raft.transport.sessions import shake

OLD, NEW = b"the old secret key", b"the new secret key"


def sides(a: Identity, b: Identity, **options: Any) -> tuple[ClientHandshake[Any], ServerHandshake[Any]]:
    return (
        ClientHandshake(a, options.get("role", PEER), PEER_CODEC, recipient=options.get("recipient", "b")),
        ServerHandshake(b, PEER, PEER_CODEC, allow_peer=options.get("allow_peer", lambda node_id: True)),
    )


def test_both_sides_learn_who_the_other_is_and_can_talk() -> None:
    """Each side learns the other's node id, incarnation, cluster id and vendor. Then both can send frames."""
    a = identity("a", incarnation="i1", cluster_id=lambda: "id", vendor="sqlite", address="x")
    client, server = shake(*sides(a, identity("b", incarnation="i2", vendor="sqlite")))
    assert (server.remote.node_id, server.remote.incarnation, server.remote.cluster_id) == ("a", "i1", "id")
    assert (server.remote.vendor, server.remote.address) == ("sqlite", "x")
    assert (client.remote.node_id, client.remote.incarnation, client.remote.vendor) == ("b", "i2", "sqlite")
    for writer, reader in ((client.writer, server.reader), (server.writer, client.reader)):
        assert reader.messages(bytes(next(writer.frames([vote(1)])))) == [vote(1)]


def test_both_sides_learn_the_address_in_use_and_the_process_of_the_other() -> None:
    """These facts confirm a member's address, and reveal a copied machine."""
    a, b = identity("a", run="process 1"), identity("b", run="process 2")
    client, server = shake(
        ClientHandshake(a, PEER, PEER_CODEC, found_at="ws://h:1"), ServerHandshake(b, PEER, PEER_CODEC)
    )
    assert (client.remote.found_at, client.remote.run) == ("ws://h:1", "process 2")
    assert (server.remote.found_at, server.remote.run) == ("ws://h:1", "process 1")


@pytest.mark.parametrize(
    ("client_keys", "server_keys"),
    [([OLD], [OLD, NEW]), ([OLD, NEW], [NEW]), ([NEW, OLD], [OLD]), ([OLD, NEW], [NEW, OLD])],
)
def test_one_common_secret_is_enough(client_keys: list[bytes], server_keys: list[bytes]) -> None:
    """An operator changes the keys on one node after the other."""
    shake(*sides(identity("a", secret_keys=client_keys), identity("b", secret_keys=server_keys)))


@pytest.mark.parametrize(("ours", "theirs"), [("", ""), ("", "x"), ("x", ""), ("x", "x")])
def test_a_node_may_connect_before_it_knows_the_cluster_id(ours: str, theirs: str) -> None:
    """Until the cluster is formed, some nodes do not know its id."""
    shake(*sides(identity("a", cluster_id=lambda: ours), identity("b", cluster_id=lambda: theirs)))


@pytest.mark.parametrize(
    ("a", "b", "options", "code", "text"),
    [
        ({"secret_keys": [OLD]}, {"secret_keys": [NEW]}, {}, WRONG_SECRET, "wrong secret"),
        ({"cluster": "x"}, {}, {}, WRONG_CLUSTER, "cluster is 'x', here it is 'c'"),
        ({"cluster_id": lambda: "1"}, {"cluster_id": lambda: "2"}, {}, WRONG_CLUSTER, "cluster id is '1', here"),
        ({}, {}, {"recipient": "z"}, WRONG_NODE, "this address belongs to 'b', not 'z'"),
        ({"node_id": "b"}, {}, {}, UNKNOWN_NODE, "the id of this node itself"),
        ({}, {}, {"allow_peer": lambda node_id: node_id != "a"}, UNKNOWN_NODE, "'a' is not a member"),
        ({}, {}, {"role": CLIENT}, BAD_FRAME, "role is 'client'"),
    ],
)
def test_a_refused_side_gets_a_code_and_a_reason(
    a: dict[str, Any], b: dict[str, Any], options: dict[str, Any], code: int, text: str
) -> None:
    """Each refusal has a code and a reason."""
    with pytest.raises(HandshakeRefused) as caught:
        shake(*sides(identity(**{"node_id": "a", **a}), identity(**{"node_id": "b", **b}), **options))
    assert caught.value.code == code
    assert text in caught.value.reason


def test_a_side_without_a_common_version_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    """Both ranges must overlap."""
    monkeypatch.setattr(module, "MIN_VERSION", 3)
    monkeypatch.setattr(module, "MAX_VERSION", 4)
    client, _ = sides(identity("a"), identity("b"))
    monkeypatch.undo()
    _, server = sides(identity("a"), identity("b"))
    with pytest.raises(HandshakeRefused, match="version 3 to 4 offered, here 2 to 2") as caught:
        server.receive(client.hello())
    assert caught.value.code == WRONG_VERSION


@pytest.mark.parametrize(("ours", "theirs"), [((1, 3), (2, 5)), ((2, 5), (1, 3)), ((3, 3), (1, 9))])
def test_both_speak_the_highest_version_that_both_know(
    monkeypatch: pytest.MonkeyPatch, ours: tuple[int, int], theirs: tuple[int, int]
) -> None:
    """An upgraded node and one that is not yet find a version in common."""

    def speak(versions: tuple[int, int]) -> None:
        monkeypatch.setattr(module, "MIN_VERSION", versions[0])
        monkeypatch.setattr(module, "MAX_VERSION", versions[1])

    speak(ours)
    client, _ = sides(identity("a"), identity("b"))
    speak(theirs)
    _, server = sides(identity("a"), identity("b"))
    (challenge,) = server.receive(client.hello())
    speak(ours)
    proof, about = client.receive(challenge)
    speak(theirs)
    server.receive(proof)
    server.receive(about)
    assert server.session is not None
    assert server.session.remote.version == 3


def test_only_a_node_with_the_secret_learns_whether_it_is_a_member() -> None:
    """A client without the secret does not learn whether a node is known."""
    asked: list[str] = []
    _, server = sides(identity("a"), identity("b"), allow_peer=lambda node_id: bool(asked.append(node_id)))
    client, _ = sides(identity("a"), identity("b"))
    server.receive(client.hello())
    with pytest.raises(HandshakeRefused) as caught:
        server.receive(msgspec.msgpack.encode(module.Proof(b"?" * 32)))
    assert (caught.value.code, asked) == (WRONG_SECRET, [])


def test_a_server_without_the_secret_is_refused() -> None:
    """The server must prove the secret, too. A server that repeats old messages fails."""
    client, server = sides(identity("a"), identity("b"))
    (data,) = server.receive(client.hello())
    challenge = msgspec.msgpack.decode(data, type=module.Challenge)
    false = msgspec.msgpack.encode(module.Challenge(challenge.hello, b"?" * 32))
    with pytest.raises(HandshakeRefused, match="could not prove") as caught:
        client.receive(false)
    assert caught.value.code == WRONG_SECRET


def test_an_earlier_challenge_is_of_no_use() -> None:
    """The proof covers the random numbers of both sides. So no message of another handshake is valid."""
    client, server = sides(identity("a"), identity("b"))
    (recorded,) = server.receive(client.hello())
    proof, _ = client.receive(recorded)
    again, other = sides(identity("a"), identity("b"))
    other.receive(again.hello())
    with pytest.raises(HandshakeRefused, match="not offered"):
        again.receive(recorded)
    with pytest.raises(HandshakeRefused, match="does not match"):
        other.receive(proof)


@given(st.data())
def test_garbage_at_any_step_is_refused(data: st.DataObject) -> None:
    """Every unexpected message is refused with a code."""
    client, server = sides(identity("a"), identity("b"))
    steps: list[tuple[Any, bytes]] = [(server, client.hello())]
    (challenge,) = server.receive(client.hello())
    proof, about = client.receive(challenge)
    garbage = data.draw(st.one_of(st.binary(max_size=80), st.sampled_from([challenge, proof, client.hello(), about])))
    step = data.draw(st.integers(0, 2))
    client, server = sides(identity("a"), identity("b"))
    side: Any = server
    if step >= 1:
        (challenge,) = server.receive(client.hello())
        side = client
    if step >= 2:
        server.receive(client.receive(challenge)[0])
        side = server
    del steps
    if step == 0 and garbage[:15] == client.hello()[:15]:
        return  # these bytes are a valid hello of another client
    with pytest.raises(HandshakeRefused) as caught:
        side.receive(garbage)
    assert caught.value.code in (BAD_FRAME, BAD_TAG, WRONG_SECRET)


def test_a_large_message_is_refused_before_the_proof() -> None:
    """A node decodes at most 8 KiB from an unauthenticated connection."""
    _, server = sides(identity("a"), identity("b"))
    with pytest.raises(HandshakeRefused, match="MAX_HANDSHAKE_BYTES 8192") as caught:
        server.receive(b"\x91" * (MAX_HANDSHAKE_BYTES + 1))
    assert caught.value.code == FRAME_TOO_LARGE


@pytest.mark.parametrize("keys", [[], [b"short"]])
def test_a_weak_secret_is_an_error_of_the_settings(keys: list[bytes]) -> None:
    """The error comes before any connection."""
    with pytest.raises(ValueError, match="secret"):
        identity("a", secret_keys=keys)


def test_a_node_with_a_database_of_another_vendor_is_refused_at_both_ends(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(HandshakeRefused, match="'a' is 'sqlite', here it is 'postgresql'") as caught:
        shake(*sides(identity("a", vendor="sqlite"), identity("b", vendor="postgresql")))
    assert caught.value.code == WRONG_VENDOR
    shake(*sides(identity("a", vendor="sqlite"), identity("b", vendor="sqlite")))
    about_frame = module._about_frame

    def about_another(side: Identity, writer: Any, found_at: str) -> bytes:
        return about_frame(replace(side, vendor="postgresql") if side.node_id == "b" else side, writer, found_at)

    monkeypatch.setattr(module, "_about_frame", about_another)
    with pytest.raises(HandshakeRefused, match="'b' is 'postgresql', here it is 'sqlite'"):
        shake(*sides(identity("a", vendor="sqlite"), identity("b", vendor="sqlite")))


@pytest.mark.parametrize("old_side", ["a", "b"])
def test_a_node_of_0_2_0_is_refused_at_either_end(old_side: str) -> None:
    ends = [identity(name, feature_version=1 if name == old_side else 2) for name in "ab"]
    with pytest.raises(HandshakeRefused, match=f"'{old_side}' runs a release of raftlog before 0.3.0") as caught:
        shake(*sides(*ends))
    assert caught.value.code == WRONG_VERSION


def test_the_connecting_side_names_both_ways_to_upgrade() -> None:
    with pytest.raises(HandshakeRefused, match=r"one at a time through each release .* or stop all nodes"):
        shake(*sides(identity("a", feature_version=2), identity("b", feature_version=1)))
