"""The node component that keeps one upload or large transaction from filling the disks (rule: disk space).

Every host stores the same data, so their disks fill up together. A caller therefore asks before proposing anything
large, and the node discards the uploads that callers have left unfinished.
"""

from __future__ import annotations

import threading
from collections import defaultdict
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor, as_completed
from functools import partial
from pathlib import Path
from typing import Any, Final

import msgspec
from django.conf import settings as django_settings
from django.db import connections

from raftlog.client.session import ClientSession
from raftlog.conf import Settings
from raftlog.exceptions.base import NotInLog
from raftlog.exceptions.storage import SnapshotError
from raftlog.operations.ask import PEER_TIMEOUT
from raftlog.raft.consensus.entries import FILE
from raftlog.raft.server.component import AskPeer, Component, request
from raftlog.raft.server.ports import APPLIED, RequiredSpace
from raftlog.raft.server.server import RaftServer
from raftlog.raft.transport.service import DeferredRequest
from raftlog.snapshots.space import existing_directory, require_space
from raftlog.uploads.change import FileChange, encode_change

DISCARD_TIMEOUT: Final = 1.0  # seconds for one attempt to discard an upload, and between two

Done = Callable[[Any], None]


class DiskSpace(Component):
    """Runs the `uploads` thread, which discards abandoned uploads."""

    def __init__(self, settings: Settings, service: RaftServer, ask: AskPeer) -> None:
        super().__init__(settings.node_id, service.died)
        self._settings = settings
        self._service = service
        self._ask = ask
        self._changed = threading.Condition()  # guards the fields below
        # One thread for each peer, so that a peer that does not answer delays no question to another.
        self._askers: dict[str, ThreadPoolExecutor] = defaultdict(partial(ThreadPoolExecutor, 1, "raftlog-space"))
        self._uploaders: dict[int, object] = {}  # an unfinished upload -> the client that is sending it
        self._abandoned: set[int] = set()
        service.space_check = self.check
        self.add_thread("uploads", self._main)

    def ask_to_stop(self) -> None:
        with self._changed:
            super().ask_to_stop()
            self._changed.notify()
            for asker in self._askers.values():
                asker.shutdown(wait=False)

    def deferred(self) -> dict[str, DeferredRequest]:
        """A peer is answered outside the pool for requests, whose threads may all be waiting for that peer."""
        return {"check_own_space": self._answer_peer, "note_upload": self._note_upload}

    # Free space

    @request("check_space")
    def _answer_client(self, arguments: dict[str, Any]) -> str:
        return self.check(msgspec.convert(arguments["space"], RequiredSpace))

    def _answer_peer(self, client: object, arguments: dict[str, Any], done: Done) -> None:
        done(self._check_here(msgspec.convert(arguments["space"], RequiredSpace)))

    def check(self, space: RequiredSpace) -> str:
        """See ports.Proposer.check_space(). A peer that does not answer counts neither for nor against."""
        if reason := self._check_here(space):
            return reason
        voters, peers = set(self._service.state.raft.configuration.voters), self._service.peers
        lacking = len(voters) // 2 + 1 - (self._node_id in voters)
        with self._changed:
            asked = [
                self._askers[peer].submit(self._ask, peer, "check_own_space", {"space": space}, PEER_TIMEOUT)
                for peer in voters
                if peer in peers and peers[peer].connected and not self.stopping.is_set()
            ]
        try:
            for answer in as_completed(asked):
                if answer.exception() is None:
                    reason, lacking = reason or answer.result(), lacking - (not answer.result())
                    if lacking <= 0:
                        return ""
            return reason
        finally:
            for answer in asked:
                answer.cancel()

    def _check_here(self, space: RequiredSpace) -> str:
        data_dir, database = self._settings.data_dir, connections[self._settings.database]
        needs = [(data_dir, min(space.log, self._settings.compact_log_bytes) + space.upload)]
        if space.database and database.vendor == "sqlite":  # PostgreSQL does not report its server's free space
            needs.append((Path(database.settings_dict["NAME"]).resolve(), space.database))
        try:
            if space.file and django_settings.MEDIA_ROOT:
                media = existing_directory(Path(django_settings.MEDIA_ROOT))
                if media.stat().st_dev != data_dir.stat().st_dev:  # otherwise the file is a hard link to the upload
                    needs.append((media, space.file))
            require_space(f"host {self._node_id}", needs)
        except (SnapshotError, OSError) as error:
            return str(error)
        return ""

    # Abandoned uploads

    def _note_upload(self, client: object, arguments: dict[str, Any], done: Done) -> None:
        """Record that the "state" of an "upload" is "begun", "ended" or "abandoned"."""
        upload = int(arguments["upload"])
        with self._changed:
            self._uploaders.pop(upload, None)
            if arguments["state"] == "begun":
                self._uploaders[upload] = client
            elif arguments["state"] == "abandoned":
                self._abandoned.add(upload)
                self._changed.notify()
        done(None)

    def client_gone(self, client: object) -> None:
        """A web server kills a worker whose upload takes too long, and nothing would ever finish that upload."""
        with self._changed:
            for upload in [upload for upload, each in self._uploaders.items() if each is client]:
                del self._uploaders[upload]
                self._abandoned.add(upload)
                self._changed.notify()

    def _main(self, set_status: Callable[[str], None]) -> None:
        session = ClientSession(self._service)
        while True:
            set_status("waiting for an abandoned upload")
            with self._changed:
                self._changed.wait_for(lambda: self._abandoned or self.stopping.is_set())
                if self.stopping.is_set():  # the node's clients continue their uploads with the next run of the node
                    return
                upload = min(self._abandoned)
            set_status("discarding an abandoned upload")
            if self._discard(session, upload):
                with self._changed:
                    self._abandoned.discard(upload)
            else:
                self.stopping.wait(DISCARD_TIMEOUT)

    def _discard(self, session: ClientSession, upload: int) -> bool:
        try:
            pending = session.submit(encode_change(FileChange("discard", upload=upload)), DISCARD_TIMEOUT, FILE)
        except NotInLog:
            return False
        outcome = pending.wait(DISCARD_TIMEOUT) or session.give_up(pending)
        session.mark_resolved(pending.sequence)
        return outcome.status == APPLIED
