"""Finds out whether the leader that has marked a call has died while running it (rule: suspect calls).

The log cannot tell a death from an election. Each node therefore keeps a file for as long as it runs a marked call, and
a node that finds the file when it starts reports that to whoever asks. A node that stops in order says so first.
"""

import enum
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from raftlog.exceptions import RaftlogError
from raftlog.operations.ask import in_parallel
from raftlog.raft.server.commands.calls import Mark
from raftlog.raft.server.component import Component
from raftlog.raft.server.node_request import (
    NodeRequest,
    SendToPeer,
)
from raftlog.raft.server.threads import OnDeath, SetStatus

FILE_NAME: Final = "suspect_call"
TIMEOUT: Final = 1.0  # seconds for one answer


class GetTermOfDeath(NodeRequest[int], frozen=True, tag="died_in_term"):
    """Asks for the term in which the node's previous process died during a marked call.

    The answer is 0 if it did not.
    """


class NoteOrderlyStop(NodeRequest[None], frozen=True, tag="survived_terms"):
    """The node `node_id` is about to stop, and has survived the calls that it has marked in these terms."""

    node_id: str
    terms: list[int]


class Evidence(enum.Enum):
    NONE = enum.auto()  # the node has not answered, perhaps because it is cut off
    NOT_RUNNING = enum.auto()  # its host has refused the connection, and it has not announced a stop
    DIED = enum.auto()
    SURVIVED = enum.auto()


class LeaderDeaths(Component):
    """Asks former leaders whether they died during a marked call, and answers that question for this node.

    It asks in a thread of its own, so that other calls need not wait for a node that is silent.
    """

    def __init__(self, node_id: str, directory: Path, send: SendToPeer, on_death: OnDeath) -> None:
        super().__init__(node_id, on_death)
        self._path = directory / FILE_NAME
        self._send = send
        self._wanted: set[Mark] = set()  # the dispatcher's thread adds, and this component's thread removes
        self._evidence: dict[Mark, Evidence] = {}
        self.marked_terms: set[int] = set()  # those in which this process may have left a mark
        self._died_in_term = 0
        with suppress(OSError, ValueError):
            self._died_in_term = int(self._path.read_text())
        self.add_thread("deaths", self._main)

    @contextmanager
    def running_marked_call(self, term: int) -> Iterator[None]:
        """Keep the term in a file while the block runs a marked call.

        The node's next process can then tell whether this one died during the call. The file remains if the block
        raises, which ends the node. It outlives the process without a sync.
        """
        with suppress(OSError):
            self._path.write_text(str(term))
        yield
        with suppress(OSError):
            self._path.unlink()

    @GetTermOfDeath.handler
    def died_in_term(self, request: GetTermOfDeath) -> int:
        return self._died_in_term

    def announce_stop(self, peers: Iterable[str]) -> None:
        """Tell the peers now, because a node that has stopped refuses connections just as one that has died does."""
        if self.marked_terms:
            notice = NoteOrderlyStop(self._node_id, sorted(self.marked_terms))
            in_parallel(lambda peer: self._send(peer, notice, TIMEOUT), peers, TIMEOUT)

    @NoteOrderlyStop.handler
    def note_stop(self, request: NoteOrderlyStop) -> None:
        for term in request.terms:
            self._evidence[Mark(request.node_id, term)] = Evidence.SURVIVED

    def evidence_for(self, mark: Mark) -> Evidence:
        """Return what is known so far about whether the leader that made this mark has died.

        Unless that answer is final, the leader is asked again in the background.
        """
        evidence = self._evidence.get(mark, Evidence.NONE)
        if evidence in (Evidence.NONE, Evidence.NOT_RUNNING):
            self._wanted.add(mark)
            self.wake()
        return evidence

    def _main(self, set_status: SetStatus) -> None:
        set_status("waiting for a marked call")
        while self.wait_for_work():
            set_status("asking a former leader")
            for mark in list(self._wanted):
                self._wanted.remove(mark)
                self._ask_about(mark)
            set_status("waiting for a marked call")

    def _ask_about(self, mark: Mark) -> None:
        try:
            term = self._send(mark.node_id, GetTermOfDeath(), TIMEOUT)
        except RaftlogError as error:
            if isinstance(error.__cause__, ConnectionRefusedError):
                self._evidence.setdefault(mark, Evidence.NOT_RUNNING)
        else:
            self._evidence[mark] = Evidence.DIED if term == mark.term else Evidence.SURVIVED
