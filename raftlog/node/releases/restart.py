"""Brings the node to the moment at which it can stop for a release without cutting any work off.

A leader first hands over, for which the transactions of all hosts must have ended, because on PostgreSQL they run on
its server. Each step first waits for the open work without holding anybody back, so that a long transaction delays
only the restart. It then holds back new work until the rest has ended too.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final, Protocol

from raftlog.client import open_requests
from raftlog.client.holds import MAX_HOLD
from raftlog.conf import Settings
from raftlog.node.releases.turns import Postponed, Turns
from raftlog.node.releases.work import HasEarlierWork, HoldWork
from raftlog.node.worker.dispatcher import CommandDispatcher
from raftlog.operations.ask import in_parallel
from raftlog.raft.consensus.raft import Raft
from raftlog.raft.server.node_request import NodeRequest, SendToPeer
from raftlog.raft.server.server import RaftServer
from raftlog.utils import clock

POLL_INTERVAL: Final = 0.02  # seconds while work is held back
IDLE_POLL_INTERVAL: Final = 0.1  # seconds otherwise
HOLD_TIME: Final = 2.0  # seconds after which a hold lapses unless it is renewed
ANSWER_TIMEOUT: Final = 1.0  # seconds, so that the other hosts' holds are renewed in time
HAND_OVER_TIMEOUT: Final = 5.0  # seconds, besides two election timeouts


class HeldInVain(Postponed):
    """New work has been held back without success, so the next attempt should not follow at once."""


class RunningNode(Protocol):
    """What a restart needs from the node and its process."""

    def is_primary(self) -> bool: ...

    def is_stopping(self) -> bool: ...

    def restart(self) -> None:
        """Have the process stop the node, and execute itself again. is_stopping() is true from now on."""


class Restart:
    """Hands over leadership, waits for open work, and then restarts the node for a release.

    Only the release thread uses this. `send` also reaches this node, and `on_wait` gets the reason of each wait.
    """

    def __init__(
        self,
        settings: Settings,
        service: RaftServer,
        commands: CommandDispatcher,
        turns: Turns,
        send: SendToPeer,
        node: RunningNode,
    ) -> None:
        self._node_id = settings.node_id
        self._timeout = settings.shutdown_timeout
        self._state = service.state
        self._commands = commands
        self._turns = turns
        self._send = send
        self._node = node
        self.on_wait: Callable[[str], None] = lambda reason: None

    def attempt(self, is_still_wanted: Callable[[], bool]) -> None:
        """Hand over if necessary, and ask the process to restart if `is_still_wanted` by then. Raises Postponed."""
        successors = self._turns.check_order()
        if self._is_needed_as_leader():
            self._wait_for_open_work(self._members(), str)
            with self._turns.taken(), self._holding(self._members(), str) as renew:
                self._hand_over(successors, renew)
            self._turns.check_order()
        # A sole voter stays the leader, so its learners' work depends on it, and new calls keep adding hooks.
        is_leader = self._state.raft.leadership is not None
        hosts = self._members() if is_leader else [self._node_id]
        self._wait_for_open_work(hosts, self._open_request if is_leader else self._own_work)
        with self._turns.taken(), self._holding(hosts, self._own_work) as renew:
            self._turns.confirm()  # the wait may have been long
            if not is_still_wanted():
                raise Postponed("the project's files to stop changing")
            if renew() or self._is_needed_as_leader():
                raise Postponed("another idle moment")
            self._ask([self._node_id], HoldWork(self._node_id, MAX_HOLD))  # until the new program listens
            self._node.restart()

    def give_up(self) -> None:
        """Let the node lead again, because no restart is pending."""
        if self._state.reasons_not_to_lead["release"]:
            self._state.prefer_other_leader("release", "")

    def _is_needed_as_leader(self) -> bool:
        return bool(self._turns.other_voters()) and (self._state.raft.leadership is not None or self._node.is_primary())

    def _members(self) -> list[str]:
        return sorted(self._state.raft.configuration.all_servers)

    def _open_request(self) -> str:
        """Describe the open HTTP requests that `raft run` serves itself, or return "".

        A restart would cut them off, because they end with this program.
        """
        return "the requests that the node serves itself" if open_requests.of_this_process.has_any() else ""

    def _own_work(self) -> str:
        return "the hooks of commands" if self._commands.has_unfinished_hooks() else self._open_request()

    def _wait_for_open_work(self, hosts: list[str], other_work: Callable[[], str]) -> None:
        """Wait for the transactions that are open now, and for `other_work`, which describes any. Raises Postponed."""
        deadline = clock.monotonic() + self._timeout
        for request in (HasEarlierWork(), HasEarlierWork(as_of_now=True)):  # an earlier attempt may have left some
            reason = self._ask(hosts, request) or other_work()
            while reason:
                self._sleep(IDLE_POLL_INTERVAL, deadline, Postponed(reason))
                reason = self._ask(hosts, HasEarlierWork()) or other_work()

    @contextmanager
    def _holding(self, hosts: list[str], other_work: Callable[[], str]) -> Iterator[Callable[[], str]]:
        """Run the block while no transaction or call runs on these hosts. Raises Postponed.

        Yields a function that renews the hold, and describes any work that has begun nevertheless.
        """

        def renew() -> str:
            return self._ask(hosts, HoldWork(self._node_id, HOLD_TIME))

        deadline = clock.monotonic() + self._timeout
        try:
            while True:
                was_running = self._commands.pause()
                reason = renew() or other_work() or ("a running command" if was_running else "")
                if not reason:
                    break
                if not was_running:  # the work that remains may need a call, and so do the holders of locks
                    self._commands.resume()
                self._sleep(POLL_INTERVAL, deadline, HeldInVain(reason))
            yield renew
        except BaseException:
            self._end_hold(hosts)
            raise
        if not self._node.is_stopping():
            self._end_hold(hosts)

    def _end_hold(self, hosts: list[str]) -> None:
        self._commands.resume()
        in_parallel(lambda host: self._send(host, HoldWork(self._node_id, 0.0), ANSWER_TIMEOUT), hosts)

    def _hand_over(self, successors: list[str], renew: Callable[[], str]) -> None:
        """Make the first of `successors` that can lead, or else any voter, the leader and primary. Raises Postponed."""

        def transfer(raft: Raft, now: float) -> None:
            if raft.leadership is not None and not raft.leadership.transfer_to:
                able = [voter for voter in successors if raft.best_successor(now, [voter])]
                if to := next(iter(able), "") or raft.best_successor(now):
                    raft.transfer_leadership(to, now)

        self._state.call_locked(transfer)
        deadline = clock.monotonic() + 2 * self._state.raft.election_timeout + HAND_OVER_TIMEOUT
        while self._is_needed_as_leader():
            self._sleep(POLL_INTERVAL, deadline, HeldInVain("another voter to take over"))
            renew()
        # Its priority, or the next leader's own restart, would otherwise bring the former release back.
        self._state.prefer_other_leader("release", "it restarts for a new release")

    def _ask(self, hosts: list[str], request: NodeRequest[bool]) -> str:
        """Send a request about open transactions, and describe those that remain. Raises Postponed.

        A learner that does not answer is not waited for, because it may be gone for good.
        """
        answers = in_parallel(lambda host: self._send(host, request, ANSWER_TIMEOUT), hosts)
        needed = {self._node_id, *self._turns.other_voters()}
        if silent := sorted(needed.intersection(hosts) - answers.keys()):
            raise Postponed(f"{', '.join(silent)} to report the open transactions")
        busy = [host for host in hosts if answers.get(host)]
        return f"open transactions on {', '.join(busy)} (see `manage.py raft activity`)" if busy else ""

    def _sleep(self, seconds: float, deadline: float, postponed: Postponed) -> None:
        """Sleep for `seconds`, or raise `postponed` if the deadline has passed or the node is stopping."""
        if clock.monotonic() >= deadline or self._node.is_stopping():
            raise postponed
        self.on_wait(str(postponed))
        clock.sleep(seconds)
