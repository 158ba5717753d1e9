"""The page gets a name for each new entry, also from a leader that was started again."""

import asyncio
import json
import socket
from unittest import mock

from demo_site.room.witness import DIRECTORY_VARIABLE, MAX_BYTES, TAIL, Witness, newest_entries, open_socket
from raftlog.raft.consensus.entries import NO_OP_PAYLOAD
from raftlog.raft.consensus.log import RaftLog
from raftlog.raft.consensus.state import TermRun


def told(log, after):
    entries = newest_entries(log, after)
    return None if entries is None else (entries.first_index, entries.last_index)


def test_a_leader_that_was_started_again_tells_of_what_it_adds():
    log = RaftLog(last_index=100, term_runs=[TermRun(first_index=1, term=1)])
    assert told(log, 0) is None
    log.append_new(term=2, payloads=[NO_OP_PAYLOAD] * 2, log_time=1)
    assert told(log, 0) == (101, 102)
    assert told(log, 101) == (102, 102)
    assert told(log, 102) is None
    log.append_new(term=2, payloads=[NO_OP_PAYLOAD] * TAIL, log_time=1)
    assert told(log, 0) == (103, 102 + TAIL)


def test_notes_that_nobody_waits_for_are_dropped(monkeypatch):
    monkeypatch.setenv(DIRECTORY_VARIABLE, "unused")
    witness = Witness(mock.Mock())
    requests = [{"pay": [[1, "note", {}, 60], [2, "note", {}, 60]]}, {"abandon": [1, 3]}]
    witness._socket = mock.Mock(recv=mock.Mock(side_effect=map(json.dumps, requests)))
    monkeypatch.setattr("demo_site.room.witness.add_note", mock.Mock())

    async def receive():
        for _ in requests:
            witness._receive()
        await asyncio.wait(witness._tasks)

    asyncio.run(receive())
    assert witness._answers == [[2, "done"]]


def test_the_largest_datagram_fits_the_receive_buffer_where_its_default_is_small(socket_directory, monkeypatch):
    class SocketOfMacOS(socket.socket):
        def __init__(self, *arguments):
            super().__init__(*arguments)
            self.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)

    monkeypatch.setattr(socket, "socket", SocketOfMacOS)
    with open_socket(socket_directory / "room") as opened:
        assert opened.getsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF) >= MAX_BYTES
