"""The body of a transaction's entry: its row changes, and the state that the transaction is based on.

A write set is encoded as msgpack arrays without field names. On SQLite the `steps` preserve the order of capture, so
that, for example, two unique values that were swapped through NULL can be swapped again. On PostgreSQL they hold the
net changes. Changes of the same kind to one table share a step, so a bulk insert costs little more than its values.

A row's hash is the 16-byte BLAKE2b of the row's image as a msgpack array, with integers in their shortest form and
64-bit floats. Test vectors are in tests/apply/transactions/test_write_set.py.

Rules: bounded messages, certification, order of changes, net changes.
"""

from collections.abc import Iterable, Iterator, Sequence
from hashlib import blake2b
from itertools import compress, groupby
from operator import itemgetter, ne
from typing import Annotated, Any, Final, get_args

import msgspec

from raftlog.apply.undecodable import DECODE_ERRORS, undecodable
from raftlog.raft.consensus.entries import HEADER_BYTES, WRITE_SET_KINDS, is_scheduled

FORMAT: Final = 1
HASH_BYTES: Final = 16

# Flags of a write set
FOREIGN_KEYS_OFF: Final = 1  # ran under PRAGMA foreign_keys = OFF: no foreign key is checked
FAST_PATH: Final = 4  # did not run before, so new rows have no keys and a constraint may fail (rule: insert fast path)
SOLE_WRITER: Final = 8  # had the cluster's write lock from BEGIN on, so no rows may have changed since the base
HAS_STATEMENTS: Final = 16  # the write set has Statement steps, so it is a schema entry
HAS_REPLAYS: Final = 32  # the write set has Replay steps
HAS_NOTIFICATIONS: Final = 64  # the write set has Notifications steps
CHANGES_PRIMARY: Final = 128  # the write set's step is a Primary
NEEDS_ONLY_PRIMARY: Final = 256  # the caller does not wait for its own host to apply the entry (rule: primary first)

# The status of a call that the worker has not run, because the call's client session has a result already, or refuses
# the call.
SKIPPED: Final = -1

# Characters in the fields of an Actor
MAX_USER: Final = 255
MAX_REQUEST_ID: Final = 200

_encode = msgspec.msgpack.Encoder().encode
_new_hasher = blake2b(digest_size=HASH_BYTES).copy  # copying a hasher is faster than creating one

Value = None | int | float | str | bytes
type Images = Sequence[tuple[Any, ...]]


def row_hashes(images: Iterable[Sequence[Any]]) -> Iterator[bytes]:
    for encoded in map(_encode, images):
        hasher = _new_hasher()
        hasher.update(encoded)
        yield hasher.digest()


def row_hash(image: Sequence[Any]) -> bytes:
    (digest,) = row_hashes([image])
    return digest


# Captured changes, in the order in which they happened

INSERT: Final = 0
UPDATE: Final = 1
DELETE: Final = 2


class RowChanges(msgspec.Struct, frozen=True):
    """One or more consecutive changes of one kind to one table, in order. A row may change several times among them.

    Inserts have no `old` images, and deletes no `new` ones. The changes go in one part of a large write set, so whoever
    captures them must limit their size.
    """

    operation: int
    table: int  # the number that capture has given to the table
    old: Images
    new: Images
    # SQLite: those of TableSchema.watched that each update has set, possibly to their existing values.
    assigned: tuple[int, ...] = ()

    def changed_columns(self) -> list[tuple[int, ...]]:
        """Return, for each update, the positions of the values that differ in the sense of is_same().

        A statement usually leaves most columns alone, so whole columns are compared first.
        """
        positions = []
        differences = []  # for each of the positions, whether the value differs in each row
        for position in range(len(self.old[0])):
            value_of = itemgetter(position)
            old, new = list(map(value_of, self.old)), list(map(value_of, self.new))
            if _encode(old) != _encode(new):
                positions.append(position)
                differences.append(map(ne, map(_encode, old), map(_encode, new)))
        if not positions:
            return [()] * len(self.old)
        patterns = list(zip(*differences, strict=True))
        columns = {pattern: tuple(compress(positions, pattern)) for pattern in set(patterns)}
        return list(map(columns.__getitem__, patterns))

    def runs(self, columns: Iterable[tuple[int, ...]]) -> Iterator[tuple[tuple[int, ...], Images, Images]]:
        """Given the columns of each update, yield the columns, old images and new images of each run of equal ones."""
        start = 0
        for shared, run in groupby(columns):
            stop = start + len(list(run))
            yield shared, self.old[start:stop], self.new[start:stop]
            start = stop


class Altered(msgspec.Struct, array_like=True, frozen=True):
    """The rows of an altered table on the origin (altered.py). A host whose `sum` differs adopts them."""

    table: str
    # The sum of the row hashes, or None if the rows were not read, because they are the same on every host anyway.
    sum: bytes | None
    # (position, value) of each column that has one value in all rows.
    constants: list[tuple[int, Any]] = []
    # Positions of columns, and their values in `rows`, each of which begins with the row's key.
    columns: list[int] = []
    rows: list[list[Any]] = []
    # Whether `rows` contains the complete images of all rows in the table.
    is_whole: bool = False
    # Whether the row images are as they were, so that the table keeps its fingerprint.
    is_unchanged: bool = False


class StatementResult(msgspec.Struct, array_like=True, frozen=True):
    """PostgreSQL: what a statement has done on the primary, and must do on every host (rule: same definitions)."""

    major_version: int  # of the primary's server
    # A digest of each object that the statement has changed, by name. The digest is empty for a dropped one.
    definitions: dict[str, bytes]
    added_tables: list[str]  # the tables that are replicated from now on
    inputs: list[Altered]  # small tables that the statement's code has used, as they were before the statement
    # The tables and materialized views whose rows the statement has computed, as they were afterwards.
    outputs: list[Altered]


class Statement(msgspec.Struct, array_like=True, frozen=True, tag=3):
    """A schema statement, or a schema editor's copy of a table. Every node runs it."""

    sql: str
    parameters: list[Any] | dict[str, Any]  # by position or by name
    # The session's settings that differ from the defaults, and that can change the result.
    settings: dict[str, str] = {}
    result: StatementResult | None = None


class SequenceSet(msgspec.Struct, array_like=True, frozen=True, tag=4):
    """Sets a table's auto-increment counter. A value of None removes the counter's row."""

    table: str
    value: int | None


class Primary(msgspec.Struct, array_like=True, frozen=True, tag=5):
    """PostgreSQL: the member whose server runs transactions, and the server's libpq connection string (rule: primary).

    `epoch` is the index of the entry that chose the primary. In that entry's step, `epoch` is the epoch that ends.
    """

    node_id: str
    address: str
    epoch: int


class Abort(msgspec.Struct, array_like=True, frozen=True, tag=16):
    """PostgreSQL: rolls back a prepared transaction that has no entry so far, and rejects any that follows."""

    gid: str


class SequencePositions(msgspec.Struct, array_like=True, frozen=True, tag=14):
    """PostgreSQL: the name, last value and is_called of each sequence that the transaction has used."""

    positions: list[tuple[str, int, bool]]


class Notifications(msgspec.Struct, array_like=True, frozen=True, tag=15):
    """PostgreSQL: the channel and payload of notifications that every host sends when it commits the entry."""

    sent: list[tuple[str, str]]


class Checksum(msgspec.Struct, array_like=True, frozen=True, tag=10):
    """Completes the fingerprint of an unhashed table with the Remainder that a majority has found."""

    table: str
    since: int
    sum: bytes


class VirtualWrite(msgspec.Struct, array_like=True, tag=6):
    """A statement that writes to a virtual table. Every node runs it once for each set of parameters."""

    table: str
    sql: str
    parameter_sets: list[Any]
    settings: dict[str, str] = {}  # as in Statement


class SearchPath(msgspec.Struct, array_like=True, frozen=True, tag=7):
    """PostgreSQL: the following rows were written under this search path, given as the text of an array."""

    schemas: str


class Statistics(msgspec.Struct, array_like=True, tag=11):
    """SQLite: the new rows of sqlite_stat1 for these tables, as (index, statistics)."""

    tables: dict[str, list[tuple[str | None, str]]]


class UpkeepStatement(msgspec.Struct, array_like=True, frozen=True, tag=12):
    """PostgreSQL: an ANALYZE or VACUUM that has run on the node `origin`. The others run it in the background."""

    sql: str
    search_path: str
    origin: str
    role: str = "none"


Upkeep = Statistics | UpkeepStatement


class Selection(msgspec.Struct, array_like=True, frozen=True):
    """A statement's WHERE clause, or "" if there is none, and the position of the clause's first parameter."""

    where: str
    first_parameter: int


class Replay(msgspec.Struct, array_like=True, frozen=True, tag=8):
    """An UPDATE, DELETE or INSERT that changes many rows of `table`. Every node runs it (rule: large statements)."""

    table: str
    operation: int
    sql: str
    parameters: Any
    settings: dict[str, str]  # as in Statement
    # The other tables that the statement's result depends on.
    reads: list[str]
    # The proof: how many rows the statement changed on the origin, and a checksum of these columns of those rows.
    columns: list[int]
    count: int = 0
    checksum: int = 0
    # SQLite: the statement's WHERE clause, if the keys of the selected rows are enough for the proof. `columns` is then
    # unused.
    selection: Selection | None = None


class Addition(msgspec.Struct, array_like=True, frozen=True, tag=13):
    """SQLite: adds to integers in the rows that satisfy `where`, which must be `count` rows (rule: additions)."""

    table: str
    where: str  # SQL, or "" for all rows
    parameters: list[Any]
    count: int
    # By column: the amounts, and the values that the statement sets besides.
    added: dict[str, int]
    assigned: dict[str, Any]


class EndOfCall(msgspec.Struct, array_like=True, frozen=True, tag=17):
    """The steps since the last of these are the changes of the call at this position in CallGroup.calls."""

    position: int


type Captured = (
    RowChanges
    | Statement
    | SequenceSet
    | SequencePositions
    | Notifications
    | VirtualWrite
    | SearchPath
    | Replay
    | Addition
    | EndOfCall
)


# Steps of a write set. `table` is a position in the write set's `tables`.


class Inserts(msgspec.Struct, array_like=True, tag=0):
    """Each row is a whole image."""

    table: int
    rows: list[list[Any]]


class Updates(msgspec.Struct, array_like=True, tag=1):
    """Each row has the old key, the old hash (empty if this write set wrote the row) and the values of `columns`."""

    table: int
    columns: list[int]
    rows: list[list[Any]]
    # PostgreSQL: the old images of all rows, or of none. They only save a query (rule: predicted results).
    old: list[tuple[Any, ...]] = []


class Deletes(msgspec.Struct, array_like=True, tag=2):
    """Each row has the key and the old row's hash (empty if this write set wrote the row)."""

    table: int
    rows: list[list[Any]]
    old: list[tuple[Any, ...]] = []  # as in Updates


class Fragment(msgspec.Struct, array_like=True, frozen=True, tag=9):
    """The bytes from `start` of one part of a large transaction (fragments.py). Empty `data` discards the stream."""

    stream: bytes
    part: int
    start: int
    data: bytes


Step = (
    Inserts
    | Updates
    | Deletes
    | Statement
    | SequenceSet
    | Notifications
    | Primary
    | Abort
    | SequencePositions
    | Checksum
    | VirtualWrite
    | SearchPath
    | Upkeep
    | Replay
    | Fragment
    | Addition
    | EndOfCall
)


class Fragments(msgspec.Struct, array_like=True, frozen=True):
    """Names the fragments that an entry commits. They have `size` bytes, and `parts` parts with steps."""

    stream: bytes
    parts: int
    size: int


class KeyOrigin(msgspec.Struct, array_like=True, frozen=True):
    """SQLite: new rows have keys from `lowest` upwards, from the sequence of the leader in `term` (0: not only).

    The request for them reported the table's counter as of entry `base`.
    """

    table: str
    lowest: int
    base: int
    term: int


class Actor(msgspec.Struct, array_like=True, frozen=True):
    """Who is responsible for a call or a transaction.

    Attributes:
        user (str): The user's primary key as text, or `""` if there is no user.
        request_id (str): The ID of the request or the job, or `""`.
    """

    user: Annotated[str, msgspec.Meta(max_length=MAX_USER)] = ""
    request_id: Annotated[str, msgspec.Meta(max_length=MAX_REQUEST_ID)] = ""


class CallRecord(msgspec.Struct, array_like=True, frozen=True):
    """One call of a command, and how it has ended."""

    header: bytes  # of the caller's payload, with the client session and sequence number
    name: str
    # The rest of that payload, for display (rule: encrypted calls). Empty if it is large and the entry has fragments.
    body: bytes
    status: int  # APPLIED, FAILED or SKIPPED
    result: bytes  # as in an Outcome
    is_repeat: bool = False  # whether the function did not run, because the call's idempotency key had a result
    kept_actor: Actor | None = None  # that of `body`, if that is encrypted or empty. See actor_of()
    has_hooks: bool = False  # whether the caller is to wait for `on_commit()` hooks
    is_rolled_back: bool = False  # whether the function returned a result, but its changes were rolled back
    is_sensitive: bool = False  # whether the function had `@sensitive_variables`, which a reader's release may lack

    @property
    def is_scheduled(self) -> bool:
        """Whether this is a scheduled call, which no client session has proposed."""
        return is_scheduled(self.header)


class _CallContext(msgspec.Struct, frozen=True):
    """The one item of codec.CommandBody.context that readers of the log need."""

    actor: Actor | None = None


class _CallBody(msgspec.Struct, array_like=True):
    """The fields of codec.CommandBody up to its context."""

    name: msgspec.Raw
    arguments: msgspec.Raw
    keyed: msgspec.Raw = msgspec.Raw()
    context: _CallContext = _CallContext()


_call_body_decoder = msgspec.msgpack.Decoder(_CallBody)


def actor_of(call: CallRecord) -> Actor | None:
    """Return the actor of a call, without decoding its arguments."""
    try:
        return call.kept_actor or _call_body_decoder.decode(call.body).context.actor
    except DECODE_ERRORS:
        return None


class CallGroup(msgspec.Struct, array_like=True, frozen=True):
    """The calls that a worker has run in this transaction, for the leader of `term` (rule: commands run once)."""

    term: int
    calls: list[CallRecord]


class Origin(msgspec.Struct, array_like=True, frozen=True):
    """PostgreSQL: the transaction on the primary, and what every host records about that transaction.

    The primary's own apply commits that transaction without seeing the rows, so apply could not compute the rest.
    """

    epoch: int
    gid: str
    differences: dict[str, bytes]  # by table: how much the table's fingerprint changes
    replayed: list[str]  # the tables of the transaction's large statements
    changes: bytes  # the encoded groups for the change feed


class ColumnNames(msgspec.Struct, array_like=True, frozen=True):
    """The columns of the table schema with this digest, and the positions of its key (column_names.py)."""

    digest: Annotated[bytes, msgspec.Meta(max_length=HASH_BYTES)]
    names: tuple[str, ...]
    key: tuple[int, ...]


class WriteSet(msgspec.Struct, array_like=True):  # rule: stored formats
    """One transaction. `base` is the applied index of the state that the transaction saw."""

    format: int
    base: int
    flags: int
    tables: list[tuple[str, bytes]]  # name and schema digest
    steps: list[Step]  # in a large write set, the Parts of fragments.py take the place of the list
    # Tables that were read other than by key. They are certified by their table versions.
    read_tables: list[str]
    # Rows that were read by key, whether or not they existed, as (position in tables, *key). A query by other columns
    # is stored as (position, columns, *values) and (position,). See table_schema.Lookup.
    read_rows: list[list[Any]]
    # The tables that the transaction's statements altered, created or dropped.
    altered: list[Altered] = []
    allocated: list[KeyOrigin] = []
    # If set, the steps, `read_rows`, `altered` and `column_names` are in these fragments instead.
    fragments: Fragments | None = None
    origin: Origin | None = None
    group: CallGroup | None = None
    actor: Actor | None = None  # a group has none, because each call has its own actor
    # Only in a schema entry: those of the altered tables, and of the tables whose rows it has changed.
    column_names: list[ColumnNames] = []

    @classmethod
    def of_steps(cls, steps: list[Step], *, flags: int = 0) -> WriteSet:
        """Return a write set that has only these steps, with no base, tables or reads."""
        return cls(format=FORMAT, base=0, flags=flags, tables=[], steps=steps, read_tables=[], read_rows=[])

    @property
    def is_schema(self) -> bool:
        return bool(self.flags & HAS_STATEMENTS)

    @property
    def is_fragment(self) -> bool:
        return not self.tables and bool(self.steps) and type(next(iter(self.steps))) is Fragment

    @property
    def needs_own_transaction(self) -> bool:
        """Whether the entry may take long, and so must not be repeated when another entry of its batch fails."""
        return bool(self.flags & (HAS_STATEMENTS | HAS_REPLAYS | CHANGES_PRIMARY)) or self.fragments is not None

    @property
    def foreign_keys_off(self) -> bool:
        return bool(self.flags & FOREIGN_KEYS_OFF)

    @property
    def row_count(self) -> int:
        added = sum(step.count for step in self.steps if isinstance(step, Addition))
        return added + sum(len(step.rows) for step in self.steps if isinstance(step, (Inserts, Updates, Deletes)))


_write_set_encoder = msgspec.msgpack.Encoder()
_write_set_decoder = msgspec.msgpack.Decoder(WriteSet)


def encode_write_set(write_set: WriteSet) -> bytes:
    return _write_set_encoder.encode(write_set)


def decode_write_set(body: bytes | memoryview) -> WriteSet:
    """Decode the body of a transaction's entry.

    Raises MalformedEntry, or InvalidEntry if a newer release may have made the entry (rule: malformed entries).
    """
    try:
        write_set = _write_set_decoder.decode(body)
        if write_set.format != FORMAT:
            raise msgspec.ValidationError(f"it has format {write_set.format}, and this version reads {FORMAT}")
    except DECODE_ERRORS as error:
        fields = dict(zip(WriteSet.__struct_fields__, _items(body), strict=False))
        is_newer = _first_number(body) > FORMAT or has_new_step(fields.get("steps", b""))
        raise undecodable(f"a transaction entry of {len(body)} bytes", error, may_be_newer=is_newer) from error
    return write_set


class Outline(msgspec.Struct, array_like=True, gc=False):
    """A WriteSet whose rows are left encoded, for code that searches many entries."""

    format: int
    base: int
    flags: int
    tables: list[tuple[str, bytes]]
    steps: msgspec.Raw
    read_tables: msgspec.Raw
    read_rows: msgspec.Raw
    altered: msgspec.Raw = msgspec.Raw()
    allocated: msgspec.Raw = msgspec.Raw()
    fragments: Fragments | None = None
    origin: msgspec.Raw = msgspec.Raw()
    group: CallGroup | None = None
    actor: Actor | None = None


_outline_decoder = msgspec.msgpack.Decoder(Outline)


def decode_outline(payload: bytes) -> Outline | None:
    """Decode the payload of a write set, or return None if that is not possible."""
    try:
        return _outline_decoder.decode(memoryview(payload)[HEADER_BYTES:])
    except DECODE_ERRORS:
        return None


class _Beginning(msgspec.Struct, array_like=True):
    """The first fields of a WriteSet."""

    format: int
    base: int
    flags: int


_beginning_decoder = msgspec.msgpack.Decoder(_Beginning)


def has_flags(flags: int, payload: bytes) -> bool:
    """Return whether an entry is a write set with one of these flags, without decoding its rows."""
    try:
        return payload[0] in WRITE_SET_KINDS and bool(
            _beginning_decoder.decode(memoryview(payload)[HEADER_BYTES:]).flags & flags
        )
    except DECODE_ERRORS:
        return False


def has_new_step(steps: Any) -> bool:
    """Return whether an encoded list of steps has a tag that a later release may have added."""
    last_tag = max(kind.__struct_config__.tag for kind in get_args(Step))
    return any(_first_number(step) > last_tag for step in _items(steps))


def _items(encoded: Any) -> list[msgspec.Raw]:
    try:
        return msgspec.msgpack.decode(encoded, type=list[msgspec.Raw])
    except DECODE_ERRORS:
        return []


def _first_number(encoded: Any) -> int:
    """Return the integer with which an encoded array begins, or -1."""
    try:
        return msgspec.msgpack.decode(_items(encoded)[0], type=int)
    except (IndexError, *DECODE_ERRORS):
        return -1


def checksum_body(step: Checksum) -> bytes:
    """Return the body of a CHECKSUM entry. The entry has no base, so it never conflicts."""
    return encode_write_set(WriteSet.of_steps([step]))


def is_same(left: Value, right: Value) -> bool:
    """Return whether two values are stored identically. 1, 1.0, '1' and b'1' all differ, as do 0.0 and -0.0."""
    if type(left) is not type(right) or left != right:
        return False
    return left != 0 or type(left) is not float or repr(left) == repr(right)
