"""SQLite's virtual tables, whose content is derived from ordinary rows and maintained locally by each host.

Full-text search, R*Tree and SpatiaLite use them. Triggers cannot see their rows, so entries do not contain those rows.
They are filled in two ways (rule: virtual tables):

- By the project's triggers. A trigger that writes only to virtual tables fires wherever a row is applied. Other
  triggers are disabled during apply, because the entry contains the ordinary rows that they wrote. A trigger that does
  both is replaced by a TEMP copy that has only the statements for virtual tables.
- By the application's statements, which are replicated in order with the rows (write_set.VirtualWrite).

VirtualTables and Trigger are immutable. TriggerCopies belongs to the thread of its connection.
"""

import sqlite3
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from raftlog.apply.transactions.table_schema import quoted
from raftlog.sql.files import load_sql
from raftlog.sql.tokens import Token, TokenKind, Words, sqlite_tokens

COPY_PREFIX: Final = "raftlog_f_"  # for the names of trigger copies
TRIGGERS: Final = load_sql(__name__)["triggers"]

# Keywords and functions whose value depends on the host or the connection.
_CLOCK: Final = frozenset({"CURRENT_DATE", "CURRENT_TIME", "CURRENT_TIMESTAMP"})
_NONDETERMINISTIC: Final = frozenset({"CHANGES", "LAST_INSERT_ROWID", "TOTAL_CHANGES", "RANDOM", "RANDOMBLOB", "RAND"})
# The date functions read the host's clock or time zone when they get one of these strings, or no argument.
_HOST_DEPENDENT: Final = frozenset({"now", "localtime", "utc"})
_DATES: Final = frozenset({"DATE", "TIME", "DATETIME", "JULIANDAY", "STRFTIME", "UNIXEPOCH"})
_EVENTS: Final = ("INSERT", "UPDATE", "DELETE")


class TriggerCopy(NamedTuple):
    """The part of a trigger that writes to virtual tables, as the SQL for a TEMP trigger."""

    table: str
    event: str  # INSERT, UPDATE or DELETE
    columns: frozenset[str]  # of UPDATE OF, in lower case
    head: str  # from after its name up to BEGIN
    body: str


@dataclass(frozen=True)
class VirtualTables:
    """The virtual tables of a schema. All names are spelled as in SQLite's catalog."""

    # Virtual table -> its module, in lower case.
    modules: dict[str, str] = field(default_factory=dict)
    # The ordinary tables in which the modules store their content.
    shadows: frozenset[str] = frozenset()
    copies: Sequence[TriggerCopy] = ()
    # Virtual table -> the tables that the virtual table's content comes from.
    sources: dict[str, set[str]] = field(default_factory=dict)
    # (trigger, its table), for triggers that read no row of that table other than OLD and NEW.
    reads_only_its_row: frozenset[tuple[str, str]] = frozenset()
    # Triggers that write only to virtual tables.
    virtual_only_triggers: frozenset[str] = frozenset()
    # Table -> why its triggers cannot be copied.
    refused: dict[str, str] = field(default_factory=dict)
    # View in lower case -> its tokens.
    views: dict[str, list[Token]] = field(default_factory=dict)

    def __contains__(self, name: str) -> bool:
        return name in self.modules or name in self.shadows

    def named(self, name: str) -> str:
        """Return the virtual table with this lowercase name, or "" if there is none."""
        return next((table for table in self.modules if table.lower() == name), "")

    def watched(self, table: str, columns: Sequence[str]) -> frozenset[int] | None:
        """Return the positions of the UPDATE OF columns in the table's triggers that fill a virtual table.

        Return None if the table has no such triggers.
        """
        copies = [copy for copy in self.copies if copy.table == table]
        if not copies:
            return None
        named = {column for copy in copies for column in copy.columns}
        return frozenset(position for position, column in enumerate(columns) if column.lower() in named)

    def read_with(self, tables: Iterable[str]) -> set[str]:
        """Return these tables together with the sources of any virtual tables among them."""
        found: set[str] = set()
        waiting = [name for name in tables if name not in self.shadows]
        while waiting:
            if (name := waiting.pop()) not in found:
                found.add(name)
                waiting += self.sources.get(name, ())
        return found


NO_VIRTUAL_TABLES: Final = VirtualTables()


def read_virtual_tables(rows: Callable[[str], list[tuple[Any, ...]]]) -> VirtualTables:
    """Read the virtual tables of a database, and the triggers that fill them. `rows` runs a query on the database."""
    tables = dict(rows("SELECT name, sql FROM main.sqlite_master WHERE type = 'table'"))
    virtual = {name: sql for name, sql in tables.items() if (sql or "").startswith("CREATE VIRTUAL TABLE")}
    if not virtual:
        return NO_VIRTUAL_TABLES
    texts = rows("SELECT name, sql FROM main.sqlite_master WHERE type = 'view'")
    views = {name.lower(): sqlite_tokens(sql) for name, sql in texts}
    # A module's arguments may name other tables: FTS has content=…
    spelled = {name.lower(): name for name in tables}
    sources = {
        name: {spelled[text] for text in _texts(_with_views(sqlite_tokens(sql), views)) if text in spelled}
        for name, sql in virtual.items()
    }
    shadows = frozenset(
        name for database, name, kind, *_ in rows("PRAGMA main.table_list") if (database, kind) == ("main", "shadow")
    )
    copies: list[TriggerCopy] = []
    refused: dict[str, str] = {}
    reads_only_its_row, virtual_only_triggers = set(), set()
    for name, table, sql in rows(TRIGGERS):
        trigger = Trigger(sql, virtual, views)
        if not trigger.mentions(table):
            reads_only_its_row.add((name, table))
        if reason := trigger.refusal():
            refused[table] = f"trigger {name!r} of {table} {reason}"
        elif trigger.filled_tables:
            copies.append(trigger.copy(table))
            if trigger.is_virtual_only:
                virtual_only_triggers.add(name)
        for target in trigger.filled_tables:
            sources[target].add(table)
    return VirtualTables(
        modules={name: _module_of(sql) for name, sql in virtual.items()},
        shadows=shadows,
        copies=copies,
        sources=sources,
        reads_only_its_row=frozenset(reads_only_its_row),
        virtual_only_triggers=frozenset(virtual_only_triggers),
        refused=refused,
        views=views,
    )


def _module_of(sql: str) -> str:
    words = Words(sqlite_tokens(sql))
    return words.text(words.find(("USING",)) + 1)


def _texts(tokens: Iterable[Token]) -> set[str]:
    return {token.text.lower() for token in tokens}


def _with_views(tokens: Sequence[Token], views: Mapping[str, list[Token]]) -> list[Token]:
    """Return the tokens, followed by those of each view that they name, directly or through other views."""
    found, others = list(tokens), dict(views)
    while named := _texts(found) & others.keys():
        found += others.pop(min(named))
    return found


def find_nondeterministic(
    tokens: Sequence[Token], views: Mapping[str, list[Token]], parameters: Iterable[Any] = ()
) -> str:
    """Return the keyword or function that would give a statement a different value on each host, or ""."""
    tokens = _with_views(tokens, views)
    values = [*parameters, *(token.text for token in tokens if token.kind in (TokenKind.STRING, TokenKind.NAME))]
    texts = (value.decode("latin-1") if isinstance(value, bytes) else value for value in values)
    says_now = any(isinstance(text, str) and text.lower() in _HOST_DEPENDENT for text in texts)
    words = Words(tokens)
    for position, token in enumerate(tokens):
        called = token.text.upper() if words[position + 1] == "(" else ""
        arguments = position + (3 if called == "STRFTIME" else 2)  # skip the format
        reads_clock = called in _DATES and (says_now or words[arguments] == ")")
        if words[position] in _CLOCK or called in _NONDETERMINISTIC or reads_clock:
            return token.text.lower()
    return ""


class Trigger:
    """One of the project's triggers, parsed from its SQL in sqlite_master."""

    def __init__(self, sql: str, virtual_tables: Iterable[str], views: Mapping[str, list[Token]]) -> None:
        self._sql = sql
        self._views = views
        words = Words(sqlite_tokens(sql))
        self._words = words
        # The positions of ON, and of the BEGIN before the statements. `NEW.begin` would be a column.
        self._on = words.find(("ON",))
        self._begin = next(
            position
            for position in range(self._on, len(words))
            if words[position] == "BEGIN" and words[position - 1] != "."
        )
        # The position after the table name.
        self._after_table = self._on + (4 if words[self._on + 2] == "." else 2)
        # CREATE TRIGGER name, then the time and the event, or the event alone.
        self._is_instead = words[3] == "INSTEAD"
        self._is_after = words[3] == "AFTER"
        self._event = next(position for position in range(3, self._on) if words[position] in _EVENTS)
        self._virtual_tables = {name.lower(): name for name in virtual_tables}
        # The virtual tables that the trigger writes to, and the statements that a copy needs for that.
        self.filled_tables: set[str] = set()
        self._copied_statements: list[Sequence[Token]] = []
        # The ordinary tables that the trigger writes to before the statement being analysed.
        self._written: set[str] = set()
        self._reason = ""  # the first reason that _analyse() finds why the trigger cannot be copied
        statements = list(self._statements())
        for statement in statements:
            self._analyse(statement)
        # Whether every statement writes to a virtual table.
        self.is_virtual_only = len(self._copied_statements) == len(statements)

    def _statements(self) -> Iterator[Sequence[Token]]:
        start = self._begin + 1
        for position in range(start, len(self._words)):
            if self._words[position] == ";":
                yield self._words.tokens[start:position]
                start = position + 1

    def _analyse(self, statement: Sequence[Token]) -> None:
        words = Words(statement)
        target = words.write_target()
        if words.has(("RAISE",)):
            # A row that RAISE rejected is not in an entry. In an AFTER trigger, though, RAISE(IGNORE) leaves the row
            # written and only skips the remaining statements, which the copy must do too.
            if self._is_after and words.has(("IGNORE",)):
                self._copied_statements.append(statement)
            return
        if target and target not in self._virtual_tables:
            self._written.add(target)
            return
        # A SELECT may call a function that writes to a table whose name is passed to the function.
        names = {target} if target else _texts(statement) & self._virtual_tables.keys()
        if not names:
            return
        self.filled_tables |= {self._virtual_tables[name] for name in names}
        self._copied_statements.append(statement)
        if read := self._written & _texts(_with_views(statement, self._views)):
            self._reason = self._reason or f"reads {min(read)} after writing to it"

    def mentions(self, table: str) -> bool:
        """Return whether the trigger mentions the table after its header."""
        return table.lower() in _texts(self._words.tokens[self._after_table :])

    def refusal(self) -> str:
        """Return the reason why other hosts could not reproduce the trigger's effect, or "" if they can."""
        if not self.filled_tables:
            return ""
        if self._is_instead:
            return f"writes to {min(self.filled_tables)}, and belongs to a view"
        when_clause = self._words.tokens[self._after_table : self._begin]
        for part in (when_clause, *self._copied_statements):
            if function := find_nondeterministic(part, self._views):
                return f"fills {min(self.filled_tables)}, and uses {function}"
        return f"fills {min(self.filled_tables)}, and {self._reason}" if self._reason else ""

    def copy(self, table: str) -> TriggerCopy:
        tokens = self._words.tokens
        event = self._words[self._event]
        update_of = self._sql[tokens[self._event + 1].start : tokens[self._on].start]  # "OF a, b ", or ""
        columns = frozenset(_texts(tokens[self._event + 2 : self._on : 2]))
        start_of_when = self._after_table
        if self._words[start_of_when] == "FOR":
            start_of_when += 3  # skip FOR EACH ROW, which has no effect
        when = self._sql[tokens[start_of_when].start : tokens[self._begin].start]
        time = "AFTER" if self._is_after else "BEFORE"
        head = f"{time} {event} {update_of}ON main.{quoted(table)} {when}"
        body = "".join(f" {self._sql[part[0].start : part[-1].stop]};" for part in self._copied_statements)
        return TriggerCopy(table, event, columns, head, body)


class TriggerCopies:
    """The trigger copies that a connection has between create() and drop(), inside a transaction."""

    def __init__(self, cursor: sqlite3.Cursor) -> None:
        self._cursor = cursor
        self._count = 0  # how many TEMP triggers create() has created since the last drop()

    def create(self, virtual_tables: VirtualTables, needed: Callable[[TriggerCopy], bool] = lambda copy: True) -> None:
        """Create the `needed` copies as TEMP triggers.

        Copies with the same head are merged, because the firing order of TEMP triggers depends on how many there are.
        """
        bodies: dict[str, str] = {}
        for copy in filter(needed, virtual_tables.copies):
            bodies[copy.head] = bodies.get(copy.head, "") + copy.body
        for head, body in bodies.items():
            self._cursor.execute(f"CREATE TEMP TRIGGER {COPY_PREFIX}{self._count} {head}BEGIN{body} END")
            self._count += 1

    def drop(self) -> None:
        if self._count:
            names = f"SELECT name FROM sqlite_temp_master WHERE type = 'trigger' AND name GLOB '{COPY_PREFIX}*'"
            for (name,) in self._cursor.execute(names).fetchall():
                self._cursor.execute(f'DROP TRIGGER temp."{name}"')
            self._count = 0
