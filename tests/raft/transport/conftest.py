"""Echo nodes in processes of their own: a Twisted reactor runs once in a process."""

import datetime
import ipaddress
import multiprocessing
import os
import signal
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import pytest

from raftlog.exceptions.transport import TransportError
from raftlog.raft.consensus.entries import PLAIN, client_payload
from raftlog.raft.consensus.messages import RequestVote
from raftlog.raft.server.ports import PeerChannel, PeerMessage
from raftlog.raft.transport.handshake import Identity
from raftlog.raft.transport.peer_channel import WebSocketPeerChannel
from tests.process_state import is_stopped
from tests.raft.transport import echo_node as echo_program

SECRET = b"secret key of tests"
WAIT = 10.0  # seconds: the longest wait for any expected event


# Importing takes most of a node's start, so nodes are forked from a process that has done it. That process must not
# import daphne.server, which creates the reactor.
PROCESSES = multiprocessing.get_context("forkserver")
PROCESSES.set_forkserver_preload([echo_program.__name__, "daphne.http_protocol", "daphne.ws_protocol"])


class EchoNode:
    """One process of echo_node.py. Raises the TransportError that keeps it from listening."""

    def __init__(self, **options: Any) -> None:
        self._pipe, other_end = PROCESSES.Pipe()
        self.process = PROCESSES.Process(target=echo_program.main, args=(options, other_end), daemon=True)
        with other_end:
            self.process.start()
        answer = self._pipe.recv()
        if isinstance(answer, TransportError):
            self.stop()
            raise answer
        self.port: int = answer
        self.unix_socket: str = options.get("unix_socket", "")

    def address(self, scheme: str = "ws") -> str:
        return f"unix:{self.unix_socket}" if scheme == "unix" else f"{scheme}://127.0.0.1:{self.port}"

    def pause(self) -> None:
        """SIGSTOP, until each of its threads has stopped: the signal alone returns before that."""
        os.kill(self.process.pid, signal.SIGSTOP)
        while not is_stopped(self.process.pid):
            time.sleep(0.001)

    def stop(self) -> int:
        """End the node, unless it has ended already, and return its exit code."""
        self._pipe.close()
        self.process.join(WAIT)
        assert self.process.exitcode is not None
        return self.process.exitcode


@pytest.fixture(scope="session")
def echo_node() -> Iterator[EchoNode]:
    with tempfile.TemporaryDirectory() as directory:  # pytest's are too long for a socket on macOS
        node = EchoNode(unix_socket=f"{directory}/node.sock")
        yield node
        assert node.stop() == 0


@pytest.fixture
def start_echo_node() -> Iterator[Callable[..., EchoNode]]:
    nodes: list[EchoNode] = []

    def start(**options: Any) -> EchoNode:
        nodes.append(EchoNode(**options))
        return nodes[-1]

    yield start
    for node in nodes:
        node.stop()


class Answers:
    """Collects the messages that a channel receives, and the reasons for which it closes."""

    def __init__(self) -> None:
        self.messages: list[PeerMessage] = []
        self.closed: list[str] = []
        self._condition = threading.Condition()

    def on_message(self, messages: Sequence[PeerMessage]) -> None:
        with self._condition:
            self.messages += messages
            self._condition.notify_all()

    def on_close(self, reason: str) -> None:
        with self._condition:
            self.closed.append(reason)
            self._condition.notify_all()

    def wait(self, enough: Callable[[], bool]) -> None:
        with self._condition:
            assert self._condition.wait_for(enough, WAIT), (self.messages[-3:], self.closed)


def read(channel: PeerChannel, answers: Answers) -> None:
    """Start a thread that reads the channel until its connection ends, as a node does."""

    def main() -> None:
        while True:
            try:
                answers.on_message(channel.receive())
            except (OSError, TransportError) as error:
                answers.on_close(str(error))
                return

    threading.Thread(target=main, daemon=True).start()


class ReadChannel(WebSocketPeerChannel):
    """Its answers go to `answers`."""

    answers: Answers

    def connect(self) -> None:
        super().connect()
        read(self, self.answers)


def identity(node_id: str = "a", **options: Any) -> Identity:
    return Identity(node_id, options.pop("cluster", "c"), options.pop("secret_keys", [SECRET]), **options)


def channel_to(address: str, answers: Answers, who: Identity | None = None, **options: Any) -> ReadChannel:
    channel = ReadChannel(options.pop("peer_id", "b"), lambda: address, who or identity(), **options)
    channel.answers = answers
    return channel


def vote(term: int, last_log_index: int = 0, sender: str = "a", recipient: str = "b") -> RequestVote:
    return RequestVote(term, sender, recipient, last_log_index, 0, False, False, "")


def proposal(sequence: int, body: bytes = b"x") -> bytes:
    return client_payload(PLAIN, b"s" * 16, sequence, 1, body)


@pytest.fixture(scope="session")
def certificates(tmp_path_factory: pytest.TempPathFactory) -> dict[str, str]:
    """PEM files of a CA, a server at 127.0.0.1 and a client."""
    from cryptography import x509
    from cryptography.hazmat.primitives import hashes, serialization
    from cryptography.hazmat.primitives.asymmetric import ec

    directory = tmp_path_factory.mktemp("tls")
    now = datetime.datetime.now(datetime.UTC)
    files: dict[str, str] = {}

    def key_usage(*, signs: bool) -> x509.KeyUsage:
        return x509.KeyUsage(not signs, False, False, False, False, signs, signs, False, False)

    def make(name: str, issuer: x509.Name | None, signer: Any) -> tuple[x509.Name, Any]:
        key = ec.generate_private_key(ec.SECP256R1())
        subject = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, name)])
        builder = (
            x509.CertificateBuilder()
            .subject_name(subject)
            .issuer_name(issuer or subject)
            .public_key(key.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(now - datetime.timedelta(hours=1))
            .not_valid_after(now + datetime.timedelta(hours=1))
            .add_extension(x509.BasicConstraints(ca=issuer is None, path_length=None), critical=True)
            .add_extension(
                x509.SubjectAlternativeName([x509.IPAddress(ipaddress.ip_address("127.0.0.1"))]), critical=False
            )
        )
        # Python verifies strictly (RFC 5280): key identifiers, and what a CA's key is for.
        builder = builder.add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        issuing_key = (signer or key).public_key()
        builder = builder.add_extension(
            x509.AuthorityKeyIdentifier.from_issuer_public_key(issuing_key), critical=False
        ).add_extension(key_usage(signs=issuer is None), critical=True)
        certificate = builder.sign(signer or key, hashes.SHA256())
        for kind, data in (
            ("certificate", certificate.public_bytes(serialization.Encoding.PEM)),
            (
                "key",
                key.private_bytes(
                    serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
                ),
            ),
        ):
            path = directory / f"{name}-{kind}.pem"
            path.write_bytes(data)
            files[f"{name}_{kind}"] = str(path)
        return subject, key

    ca, ca_key = make("ca", None, None)
    make("server", ca, ca_key)
    make("client", ca, ca_key)
    return files
