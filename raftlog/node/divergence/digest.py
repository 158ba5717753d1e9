"""The node's side of `raft check-replicas`: hash the rows of all replicated tables in one snapshot.

Each node opens a snapshot at its current position and hashes the rows. The node then answers requests about them until
it has been idle for a while. Entries continue to be applied in the meantime.

The checksums are the same as the ones that the apply thread maintains, but are computed from the rows themselves.
"""

import contextlib
import logging
import threading
from collections.abc import Callable, Iterator, Sequence
from itertools import islice
from typing import Any, Final

from raftlog.apply.transactions.fingerprint import sum_of
from raftlog.exceptions import RaftlogError
from raftlog.operations.divergence.digest_states import DONE, ENDED, FAILED, HASHING, OUTDATED
from raftlog.operations.divergence.requests import (
    DigestStatus,
    EndDigest,
    GetDigestStatus,
    GetSchemaIndex,
    PrepareDigest,
    TableDigest,
    TableSum,
)
from raftlog.operations.divergence.row_requests import ROW_REQUESTS, RowRequest
from raftlog.operations.divergence.table_reader import COMPUTED, Snapshot, TableReader, TableRewritten
from raftlog.operations.divergence.table_sums import CHUNK, ScanEnded, pausing, sum_rows
from raftlog.raft.server.component import Component
from raftlog.raft.server.node_request import (
    Acknowledgement,
    Handler,
    Handlers,
)
from raftlog.utils import clock
from raftlog.utils.log_fields import log_fields
from raftlog.utils.redaction import error_without_values

logger = logging.getLogger("raftlog.digest")

DAMAGED: Final = b"damaged"  # replaces the expected checksum of a corrupt virtual table

KEPT: Final = 60.0  # seconds that a snapshot is kept after the last request
REST: Final = 0.5  # idle time after each chunk, relative to the time the chunk took
MAX_REST: Final = 0.1  # seconds


class PinnedReader:
    """A TableReader that keeps its first snapshot. snapshot() and close() take `lock`: one thread at a time."""

    def __init__(self, reader: TableReader) -> None:
        self._reader = reader
        self._stack = contextlib.ExitStack()
        self.lock = threading.Lock()
        # None before pin() and after close(). Only the digest's thread calls these two.
        self.pinned: Snapshot | None = None

    def pin(self) -> Snapshot:
        """Open the snapshot. Raises driver errors."""
        self.pinned = self._stack.enter_context(self._reader.snapshot())
        return self.pinned

    def has_interrupted_commit(self) -> bool:
        return False  # the reader has its snapshot already

    @contextlib.contextmanager
    def snapshot(self) -> Iterator[Snapshot]:
        with self.lock:
            if self.pinned is None:
                raise RaftlogError(
                    "this digest has ended, or has not reached its entry yet: run `raft check-replicas` again"
                )
            yield self.pinned

    def close(self) -> None:
        with self.lock:
            self.pinned = None
            self._stack.close()
            self._reader.close()


class Digest(threading.Thread):
    """One digest on this node. Its thread runs until `ended` is set or requests stop arriving."""

    def __init__(self, reader: PinnedReader, tables: list[str], standing: str) -> None:
        super().__init__(name="raftlog-digest", daemon=True)
        self._reader = reader
        self._tables = tables
        self.standing = standing  # why this node had diverged or stopped serving when the digest began, if so
        self.ended = threading.Event()  # Digests sets this to end the thread
        self._pause = pausing(self.ended, REST, MAX_REST)
        self._asked_at = clock.monotonic()  # each request sets this, from its own thread
        # This thread writes the fields below. Any thread may read them.
        self.state = HASHING
        self.error = ""  # why the digest failed, if it did
        self.index = 0  # the snapshot's applied index, or 0 until the snapshot is open
        self.rows = 0  # hashed so far
        self.found: dict[str, TableDigest] = {}
        self.computed: dict[str, TableSum] = {}  # the sums with what this host computes (rule: computed values)
        self.stale: dict[str, str] = {}  # see Snapshot.stale_indexes()

    def status(self) -> DigestStatus:
        self._asked_at = clock.monotonic()
        state = self.state
        return DigestStatus(
            state=state,
            error=self.error,
            index=self.index,
            standing=self.standing,
            rows=self.rows,
            tables=dict(self.found) if state == DONE else {},
            computed=dict(self.computed) if state == DONE else {},
            stale=self.stale,
        )

    def read_rows[Answer](self, request: RowRequest[Answer]) -> Answer:
        """Answer a request about the snapshot's rows. Raises RaftlogError if the snapshot has been closed."""
        self._asked_at = clock.monotonic()
        return request.answer_from(self._reader)

    def run(self) -> None:
        """Run the thread's main loop."""
        try:
            self._hash()
            self.state = DONE
            while clock.monotonic() < self._asked_at + KEPT and not self.ended.wait(1.0):
                pass
            self.state = ENDED
        except ScanEnded:
            self.state = ENDED
        except TableRewritten as error:
            self.error, self.state = str(error), OUTDATED
        except Exception as error:  # noqa: BLE001  (of any driver; status() reports the error)
            self.state, self.error = FAILED, error_without_values(f"{type(error).__name__}: {error}")
            logger.warning(
                "a digest failed: %s. Fix the cause and run `manage.py raft check-replicas` again",
                self.error,
                extra=log_fields("digest_failed", reason=self.error),
            )
        finally:
            self._reader.close()

    def _hash(self) -> None:
        snapshot = self._reader.pin()
        self.index, kept = snapshot.applied_index, snapshot.stored_fingerprints()
        for table in sorted({*snapshot.tables(), *kept} & {*self._tables} if self._tables else snapshot.tables()):
            rows, total = sum_rows(self._reader.snapshot, table, on_chunk=self._count)
            self.found[table] = TableDigest(total, rows, kept.get(table))
            with self._reader.snapshot() as snapshot:
                if table in kept and (versions := snapshot.versions(table)).unhashed:
                    self.found[table] = TableDigest(total, rows, kept=None, remainder=versions.remainder(total))
        with self._reader.snapshot() as snapshot:
            for table, answers, is_whole in snapshot.virtual_table_contents():
                if not self._tables or table in self._tables:
                    total = sum_of(self._with_rests(answers))
                    self.found[table] = TableDigest(total, rows=0, kept=total if is_whole else DAMAGED)
            self.stale = {t: text for t, text in snapshot.stale_indexes(self._pause).items() if t in self.found}
            computing = [table for table in snapshot.computing_tables() if not self._tables or table in self._tables]
        for table in computing:
            _, total = sum_rows(self._reader.snapshot, table + COMPUTED, on_chunk=lambda rows: self._count(0))
            self.computed[table + COMPUTED] = TableSum(total)
        if unknown := sorted({*self._tables} - {*self.found, *computing}):
            raise RaftlogError(f"there is no replicated table {', '.join(unknown)}: correct --tables")

    def _with_rests(self, answers: Iterator[Sequence[Any]]) -> Iterator[Sequence[Any]]:
        while chunk := list(islice(answers, CHUNK)):
            yield from chunk
            self._count(0)

    def _count(self, rows: int) -> None:
        """Count a chunk, then sleep in proportion to its duration so that other threads get the GIL."""
        self.rows += rows
        self._pause()


class Digests(Component):
    """Runs a node's digests one at a time, each on its own thread, and answers all requests about rows."""

    def __init__(
        self,
        node_id: str,
        on_death: Callable[[str, BaseException], None],
        open_reader: Callable[[], TableReader],
        standing: Callable[[], str],
    ) -> None:
        super().__init__(node_id, on_death)
        self._open_reader = open_reader
        self._standing = standing
        self._lock = threading.Lock()  # guards the two fields below
        # The latest digest, if any, which may have ended, and that digest's random ID.
        self._digest: Digest | None = None
        self._id = b""

    def handlers(self) -> Handlers:
        handlers = super().handlers()
        for request_type in ROW_REQUESTS:
            handlers |= Handler(request_type, self._read_rows).by_name()
        return handlers

    def ask_to_stop(self) -> None:
        self._end(EndDigest(self._id))

    def join(self, timeout: float) -> list[str]:
        with self._lock:
            digest = self._digest
        if digest is not None:
            digest.join(timeout)
        return [digest.name] if digest is not None and digest.is_alive() else []

    @GetDigestStatus.handler
    def _status(self, request: GetDigestStatus) -> DigestStatus:
        return self._find(request.digest).status()

    @PrepareDigest.handler
    def _prepare(self, request: PrepareDigest) -> Acknowledgement:
        reader = self._open_reader()
        with self._lock:
            if self._digest is not None:
                self._digest.ended.set()
            self._id = request.digest
            self._digest = Digest(PinnedReader(reader), request.tables, self._standing())
            self._digest.start()
        return Acknowledgement()

    @GetSchemaIndex.handler
    def _schema_index(self, request: GetSchemaIndex) -> int:
        with contextlib.closing(self._open_reader()) as reader, reader.snapshot() as snapshot:
            return snapshot.schema_index

    def _find(self, digest_id: bytes) -> Digest:
        with self._lock:
            digest = self._digest if digest_id == self._id else None
        if digest is None or digest.ended.is_set():
            raise RaftlogError("this digest is gone because the node restarted or another digest began. Run it again")
        return digest

    def _read_rows[Answer](self, request: RowRequest[Answer]) -> Answer:
        if request.digest:
            return self._find(request.digest).read_rows(request)
        with contextlib.closing(self._open_reader()) as reader:
            return request.answer_from(reader)

    @EndDigest.handler
    def _end(self, request: EndDigest) -> Acknowledgement:
        with contextlib.suppress(RaftlogError):  # the digest is gone already
            self._find(request.digest).ended.set()
        return Acknowledgement()
