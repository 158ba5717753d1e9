"""The client of an app process works with a real Daphne server."""

import os
import signal
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from queue import SimpleQueue
from typing import Any
from unittest.mock import patch

import pytest

from raftlog.exceptions import Overloaded, PayloadTooLarge
from raftlog.exceptions.proposals import NodeUnavailable
from raftlog.exceptions.transport import RequestFailed
from raftlog.operations.status.requests import GetMetrics
from raftlog.raft.consensus.entries import KEY
from raftlog.raft.coordinator.messages import ClaimStatus, KeyRequest, WriteLockClaim
from raftlog.raft.server.node_request import NodeRequest
from raftlog.raft.server.ports import APPLIED, NOT_PROPOSED, REFUSED, UNKNOWN, Outcome
from raftlog.raft.transport import client_messages
from raftlog.raft.transport.client import NodeClient
from raftlog.raft.transport.client_calls import PendingRequest, Proposal
from raftlog.raft.transport.client_requests import AllocateKeys, GetReadIndex
from raftlog.utils import clock
from tests.raft.transport.conftest import SECRET, WAIT, EchoNode, proposal
from tests.raft.transport.echo_requests import Echo, EchoTimeout, Fail, GetEchoStatus, ReleaseHeld


class Outcomes:
    """Collects the outcomes that a client reports."""

    def __init__(self) -> None:
        self.all: list[Outcome] = []
        self._condition = threading.Condition()

    def __call__(self, outcomes: list[Outcome]) -> None:
        with self._condition:
            self.all += outcomes
            self._condition.notify_all()

    def wait(self, count: int) -> list[Outcome]:
        with self._condition:
            assert self._condition.wait_for(lambda: len(self.all) >= count, WAIT), self.all
        return self.all


def client_of(node: EchoNode, scheme: str = "ws", **options: object) -> NodeClient:
    return NodeClient(node.address(scheme), [SECRET], "c", **options)  # type: ignore[arg-type]


@pytest.mark.slow
@pytest.mark.parametrize("scheme", ["ws", "unix"])
def test_many_threads_share_one_connection(echo_node: EchoNode, scheme: str) -> None:
    """Each caller gets the outcome of its own proposal."""
    client = client_of(echo_node, scheme)
    results: dict[int, bytes] = {}

    def work(number: int) -> None:
        for sequence in range(number * 100 + 1, number * 100 + 51):
            outcomes = Outcomes()
            client.propose([proposal(sequence, str(sequence).encode())], 5.0, outcomes)
            (outcome,) = outcomes.wait(1)
            assert outcome.status == APPLIED
            results[sequence] = outcome.result

    threads = [threading.Thread(target=work, args=(number,)) for number in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(WAIT)
    assert len(results) == 400
    assert all(result == str(sequence).encode() for sequence, result in results.items())
    client.close()


@pytest.mark.parametrize("scheme", ["ws", "unix"])
def test_a_batch_gets_an_outcome_for_each(echo_node: EchoNode, scheme: str) -> None:
    """A call may have many payloads, and a payload may have several MiB."""
    client = client_of(echo_node, scheme)
    outcomes = Outcomes()
    payloads = [proposal(sequence) for sequence in range(1, 1001)]
    client.propose(payloads, 5.0, outcomes)
    assert [outcome.key for outcome in outcomes.wait(1000)] == [payload[KEY] for payload in payloads]
    large = Outcomes()
    client.propose([proposal(1001, b"y" * (5 << 20))], 5.0, large)
    assert len(large.wait(1)[0].result) == 5 << 20
    client.close()


def test_a_request_gets_an_answer_or_an_error(echo_node: EchoNode) -> None:
    """An error comes back with its class name and text."""
    client = client_of(echo_node)
    assert "connected" in client.send(GetEchoStatus())
    assert client.send(Echo([1, None])) == [1, None]
    with pytest.raises(RequestFailed, match=r"answer 'fail': ZeroDivisionError: .* zero; see the node's log"):
        client.send(Fail())
    with pytest.raises(RequestFailed, match="unknown request 'metrics'"):
        client.send(GetMetrics())
    client.close()


class EchoOfAnotherRelease(NodeRequest[list[str]], frozen=True, tag="echo"):
    values: list[Any]
    is_loud: bool = True


def test_an_unknown_field_is_ignored_and_a_value_of_another_type_fails_only_its_request(echo_node: EchoNode) -> None:
    client = client_of(echo_node)
    assert client.send(EchoOfAnotherRelease([])) == []
    with pytest.raises(RequestFailed, match=r"'echo': ValidationError: Expected `str`, got `int`"):
        client.send(EchoOfAnotherRelease([1]))
    with pytest.raises(RequestFailed, match=r"'echo': ValidationError: .* got `str` - at `\$.values\[0\]`"):
        client.send(EchoOfAnotherRelease(["one"]))
    assert client.send(Echo([1])) == [1]
    client.close()


@pytest.mark.parametrize(
    ("sent", "resent_timeout"),
    [(GetReadIndex(5.0), 2.0), (GetReadIndex(1.0), 1.0), (AllocateKeys(KeyRequest("t", 1, 0, 0), 5.0), 2.0)],
)
def test_a_request_that_is_sent_again_makes_the_node_wait_only_for_the_time_that_is_left(sent, resent_timeout):
    pending = PendingRequest(print, deadline=12.0, to_resend=sent)
    assert pending.again(7, now=10.0).arguments["timeout"] == resent_timeout


def test_without_a_node_only_the_calls_that_wait_for_it_do_not_raise_at_once(socket_directory: object) -> None:
    """The client has sent nothing, and says so when the time is up."""
    client, outcomes = NodeClient(f"{socket_directory}/none.sock", [SECRET], "c"), Outcomes()
    client.propose([proposal(1)], 0.05, outcomes)
    assert outcomes.wait(1)[0].status == NOT_PROPOSED
    with pytest.raises(NodeUnavailable, match=r"cannot be reached\. Start it"):
        client.send(GetEchoStatus(), timeout=0.05, waits=True)
    with pytest.raises(NodeUnavailable):
        client.send(GetEchoStatus())
    client.close()
    with pytest.raises(NodeUnavailable, match="closed"):
        client.send(GetEchoStatus())


@pytest.mark.parametrize("scheme", ["ws", "unix"])
def test_the_error_says_that_the_secret_is_wrong(echo_node: EchoNode, scheme: str) -> None:
    """The reason of the refusal is in the error."""
    client = NodeClient(echo_node.address(scheme), [b"not the right secret"], "c")
    with pytest.raises(NodeUnavailable, match=r"wrong secret.*\(close code 4401\)$"):
        client.send(GetEchoStatus())
    with pytest.raises(NodeUnavailable, match="wrong secret"):  # waiting would not help
        client.propose([proposal(1)], 60.0, Outcomes())


def test_waiting_calls_are_answered_by_a_node_that_starts_later(start_echo_node: Callable[..., EchoNode]) -> None:
    node = start_echo_node()
    client, outcomes, reads = client_of(node), Outcomes(), SimpleQueue()
    node.stop()
    client.propose([proposal(1)], 60.0, outcomes)
    client.read(60.0, lambda index, reason: reads.put(index))
    with ThreadPoolExecutor() as pool:
        echoed = pool.submit(client.send, EchoTimeout(60.0), 60.0, waits=True)
        start_echo_node(port=node.port)
        assert 0 < echoed.result(WAIT) < 60.0
    assert (outcomes.wait(1)[0].status, reads.get(timeout=WAIT)) == (APPLIED, 7)
    client.close()


def test_proposals_beyond_the_limit_are_refused(
    start_echo_node: Callable[..., EchoNode], monkeypatch: pytest.MonkeyPatch
) -> None:
    """A full node answers with an outcome at once. The client raises an exception if it has too many calls itself."""
    node = start_echo_node(max_waiting_proposals=2)
    client = client_of(node)
    held, refused, later = Outcomes(), Outcomes(), Outcomes()
    client.propose([proposal(1, b"later"), proposal(2, b"later")], 5.0, held)
    client.propose([proposal(3)], 5.0, refused)
    (outcome,) = refused.wait(1)
    assert outcome.status == NOT_PROPOSED
    assert b"Overloaded" in outcome.result
    assert client.send(ReleaseHeld()) == 1
    held.wait(2)
    client.propose([proposal(4)], 5.0, later)
    assert later.wait(1)[0].status == APPLIED
    client.close()

    small = client_of(node, max_waiting=1)
    monkeypatch.setattr("raftlog.raft.transport.client.MAX_MESSAGE_BYTES", 1000)
    with pytest.raises(Overloaded):
        small.propose([proposal(5), proposal(6)], 1.0, Outcomes())
    with pytest.raises(PayloadTooLarge, match="the limit is 1000"):
        small.propose([proposal(7, b"x" * 1000)], 1.0, Outcomes())
    small.close()


def test_proposals_without_an_outcome_go_over_the_next_connection(start_echo_node: Callable[..., EchoNode]) -> None:
    """The node is killed while proposals wait. When it is back, the client sends them again."""
    node = start_echo_node()
    client = client_of(node)
    outcomes = Outcomes()
    client.propose([proposal(1, b"later 1"), proposal(2, b"later 2")], 30.0, outcomes)
    client.propose([proposal(3, b"later 3")], 30.0, outcomes)
    while len(client.send(GetEchoStatus())["proposed"]) < 3:
        pass
    node.process.kill()
    node.stop()
    again = start_echo_node(port=node.port)
    while len(client.send(GetEchoStatus())["proposed"]) < 3:
        pass
    assert client.send(GetEchoStatus())["proposed"] == ["later 1", "later 2", "later 3"]
    assert outcomes.all == []
    client.send(ReleaseHeld())
    assert {outcome.key for outcome in outcomes.wait(3)} == {proposal(sequence)[KEY] for sequence in (1, 2, 3)}
    assert all(outcome.status == APPLIED for outcome in outcomes.all)
    assert again.process.is_alive()
    client.close()


def test_a_node_that_came_back_cannot_say_that_nothing_was_proposed(start_echo_node: Callable[..., EchoNode]) -> None:
    """An earlier copy may be in the log. So a refusal of the newer copy leaves the outcome unknown."""
    node = start_echo_node()
    client = client_of(node)
    before, after = Outcomes(), Outcomes()
    client.propose([proposal(1, b"never")], 30.0, before)
    while not client.send(GetEchoStatus())["proposed"]:
        pass
    node.process.kill()
    node.stop()
    start_echo_node(port=node.port, refuses=True)
    assert before.wait(1)[0].status == UNKNOWN
    client.propose([proposal(2)], 30.0, after)
    assert after.wait(1)[0].status == NOT_PROPOSED
    client.close()


@pytest.mark.parametrize(("in_doubt", "status"), [(False, REFUSED), (True, UNKNOWN)])
def test_an_expired_session_says_nothing_about_an_earlier_copy(in_doubt: bool, status: int) -> None:
    """After REFUSED the caller proposes under a new session. That would apply the entry of an earlier copy twice."""
    client, outcomes, payload = NodeClient("/unused", [SECRET], "c"), Outcomes(), proposal(1)
    client._proposals[1] = Proposal({payload[KEY]: payload}, 0.0, outcomes, sent=True, in_doubt=in_doubt)
    client._dispatch(client_messages.Outcomes(1, [Outcome(payload[KEY], REFUSED, 0, b"")]))
    assert [outcome.status for outcome in outcomes.all] == [status]


@pytest.mark.slow
def test_a_lost_node_leaves_the_outcome_unknown(start_echo_node: Callable[..., EchoNode]) -> None:
    """A proposal that was sent may have been applied. One that was not sent was not applied."""
    node = start_echo_node()
    client = client_of(node)
    sent, unsent = Outcomes(), Outcomes()
    client.propose([proposal(1, b"never")], 4.0, sent)  # the time-out must be later than the loss of the connection
    while not client.send(GetEchoStatus())["proposed"]:
        clock.sleep(0.005)
    node.stop()
    while client._connection is not None:
        clock.sleep(0.005)
    client.propose([proposal(2)], 0.1, unsent)
    assert sent.wait(1)[0].status == UNKNOWN
    (outcome,) = unsent.wait(1)
    assert outcome.status == NOT_PROPOSED
    assert b"NodeUnavailable" in outcome.result
    client.close()


def test_a_node_that_is_stopped_leaves_the_outcome_unknown(start_echo_node: Callable[..., EchoNode]) -> None:
    """A process that hangs does not hold its callers beyond their time."""
    node = start_echo_node()
    client = client_of(node)
    client.send(GetEchoStatus())
    node.pause()
    try:
        outcomes = Outcomes()
        client.propose([proposal(1)], 0.1, outcomes)
        assert outcomes.wait(1)[0].status == UNKNOWN
    finally:
        os.kill(node.process.pid, signal.SIGCONT)
    client.close()


@pytest.mark.parametrize("has_begun", [True, False], ids=["while it sends", "just before"])
def test_the_client_continues_after_a_signal_has_interrupted_a_send(echo_node: EchoNode, has_begun: bool) -> None:
    """Ctrl-C or Celery's soft time limit raises in the caller's thread, which may be sending."""
    client = client_of(echo_node)
    client._connect()
    step = (client._connection, "send") if has_begun else (client, "_send_waiting")
    with patch.object(*step, side_effect=KeyboardInterrupt), pytest.raises(KeyboardInterrupt):
        client.propose([proposal(1)], 5.0, Outcomes())
    outcomes = Outcomes()
    client.propose([proposal(2)], 5.0, outcomes)
    assert outcomes.wait(1)[0].status == APPLIED
    client.close()


def test_close_ends_all_waiting_proposals(echo_node: EchoNode) -> None:
    """No caller waits for a client that was closed."""
    client = client_of(echo_node)
    outcomes = Outcomes()
    client.propose([proposal(1, b"never")], 60.0, outcomes)
    client.send(GetEchoStatus())
    client.close()
    assert outcomes.wait(1)[0].status == UNKNOWN


def test_a_child_has_a_connection_of_its_own(echo_node: EchoNode) -> None:
    """After a fork both processes can propose, and neither disturbs the other."""
    client = client_of(echo_node, "unix")
    client.send(GetEchoStatus())
    child = os.fork()
    if child == 0:
        try:
            outcomes = Outcomes()
            client.propose([proposal(1, b"child")], 5.0, outcomes)
            os._exit(0 if outcomes.wait(1)[0].result == b"child" else 1)
        finally:
            os._exit(2)
    _, status = os.waitpid(child, 0)
    assert os.waitstatus_to_exitcode(status) == 0
    outcomes = Outcomes()
    client.propose([proposal(2, b"parent")], 5.0, outcomes)
    assert outcomes.wait(1)[0].result == b"parent"
    client.close()


def test_a_callback_that_fails_does_not_harm_others(echo_node: EchoNode, caplog: pytest.LogCaptureFixture) -> None:
    """It is logged; the next outcome arrives."""
    client = client_of(echo_node)
    client.propose([proposal(1)], 5.0, lambda outcomes: 1 // 0)  # type: ignore[arg-type,return-value]
    outcomes = Outcomes()
    client.propose([proposal(2)], 5.0, outcomes)
    outcomes.wait(1)
    client.close()
    assert "a callback failed" in caplog.text


class Reads:
    """Answers to NodeClient.read()."""

    def __init__(self) -> None:
        self.all: list[tuple[int, str]] = []
        self._came = threading.Semaphore(0)

    def __call__(self, index: int, reason: str) -> None:
        self.all.append((index, reason))
        self._came.release()

    def wait(self, count: int) -> list[tuple[int, str]]:
        for _ in range(count):
            assert self._came.acquire(timeout=WAIT), self.all
        return self.all


def test_a_read_calls_a_function_and_no_thread_waits(echo_node: EchoNode) -> None:
    """The function that gets an answer may ask for the next read, as ReadRounds does."""
    client = client_of(echo_node)
    reads = Reads()

    def again(index: int, reason: str) -> None:
        client.read(5.0, reads)
        reads(index, reason)

    client.read(5.0, again)
    assert reads.wait(2) == [(7, "")] * 2
    client.close()


def test_a_read_outlasts_its_connection_but_not_its_time(start_echo_node: Callable[..., EchoNode]) -> None:
    """A read is safe to repeat, because a later answer covers everything that the first would have."""
    node = start_echo_node()
    client = client_of(node)
    late, lost = Reads(), Reads()
    assert "connected" in client.send(GetEchoStatus())
    node.pause()
    client.read(0.01, late)
    ((index, reason),) = late.wait(1)
    assert index == 0
    assert "no answer" in reason
    client.read(60.0, lost)
    node.process.kill()
    node.stop()
    start_echo_node(port=node.port)
    assert lost.wait(1) == [(7, "")]
    client.close()


def test_a_request_for_the_write_lock_ends_soon_if_the_node_is_stopped(
    start_echo_node: Callable[..., EchoNode],
) -> None:
    """The caller would wait for an hour for another holder, but not for a node that answers nothing."""
    node = start_echo_node()
    client = client_of(node)
    client.send(GetEchoStatus())
    node.pause()
    try:
        answer = client.claim_write_lock(WriteLockClaim(bytes(24), "test", 3600.0, 0.1))
    finally:
        os.kill(node.process.pid, signal.SIGCONT)
    assert (answer.status, "gave no answer" in answer.reason) == (ClaimStatus.UNAVAILABLE, True)
    client.close()
