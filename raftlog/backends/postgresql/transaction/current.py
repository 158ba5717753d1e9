"""What is known about a connection's current transaction. The statements add facts, and the commit reads them."""

from contextlib import suppress
from dataclasses import dataclass
from typing import Final

import psycopg

from raftlog.apply.transactions.write_set import CallGroup
from raftlog.backends.postgresql.catalog import settings
from raftlog.backends.postgresql.schema.altering import Altering
from raftlog.backends.postgresql.sessions.router import Begun, Router
from raftlog.backends.postgresql.sql.session_effects import LISTED, NO_EFFECTS, Effect, SessionEffects, combine
from raftlog.backends.postgresql.sql.statements import DoInfo, SetInfo, StatementInfo
from raftlog.backends.postgresql.transaction.catalog_guard import CatalogGuard
from raftlog.backends.postgresql.transaction.pending import PendingActions
from raftlog.exceptions.database import PrimaryLost, ReadNotConfirmed
from raftlog.sql.statements import StatementKind

_NOTHING: Final = Effect(0)


@dataclass(slots=True)
class PossibleEffects:
    """What a transaction's statements may have done, beside what is captured. A rollback to a savepoint resets none."""

    # The transaction may have written, notified or used a sequence, so the commit has to ask the server.
    may_write: bool = False
    # A statement was meant to write, whether or not it has found a row.
    has_write_statement: bool = False
    # The transaction may have run the project's functions or triggers.
    ran_code: bool = False
    # The transaction may have become read-only after a write.
    may_be_read_only: bool = False
    # The transaction has done something after which PostgreSQL refuses PREPARE TRANSACTION.
    prevents_prepare: bool = False
    # The transaction may hold an advisory lock of the kind that ends with the transaction.
    has_advisory_lock: bool = False
    # The transaction may have left something in its database session that cannot be copied to another, or have removed
    # such a thing.
    may_pin: bool = False
    # The transaction may have changed a setting that outlasts the transaction.
    may_change_settings: bool = False
    # The transaction may have changed a setting or the mode of a constraint, if only until its own end.
    has_local_settings: bool = False
    # What the transaction leaves in its database session, as far as the text of its statements and of the project's
    # functions shows.
    in_session: Effect = _NOTHING


class CurrentTransaction:
    """The state of one transaction. A connection gets a new instance whenever a transaction ends.

    Until begin() is called, no transaction is open on a server, and `session` is the local one.
    """

    def __init__(self, router: Router) -> None:
        self.router = router
        self.session = router.local  # where the transaction's statements run
        self.begun = Begun(router.local, epoch=0, base=0, schema_version=None, can_prepare=False)
        self.first_user = b""  # the session user when the transaction began
        self.effects = PossibleEffects()
        self.pending = PendingActions()
        self.catalog_guard = CatalogGuard(self.begun)
        # Tracks the tables that the transaction alters. None until the first schema statement.
        self.altering: Altering | None = None
        # The calls that a command worker has run in the transaction, once the worker is about to commit.
        self.group: CallGroup | None = None
        self._has_recent_base = False  # see update_base()

    def begin(self, begun: Begun) -> None:
        self.begun = begun
        self.session = begun.session
        self.first_user = begun.session.user
        self.catalog_guard = CatalogGuard(begun)

    def read_settings(self) -> dict[str, str]:
        """Return the settings under which other hosts must repeat the next statement."""
        return settings.read(self.session.cursor, self.router.setting_names)

    def start_altering(self) -> Altering:
        if self.altering is None:
            self.altering = Altering(self.session)
        return self.altering

    def update_base(self) -> None:
        """Advance the transaction's base to the latest committed entry.

        Call this before a statement that may move a sequence back (rule: sequences).

        The other hosts follow only if no entry after the base has changed rows. The primary's apply metadata, from
        which the base was taken, may lack the latest commits.
        """
        if not self._has_recent_base:
            self.begun = self.begun._replace(base=max(self.begun.base, self.router.log.read_index()))
            self._has_recent_base = True

    # The effects of statements

    def note_statement(self, info: StatementInfo) -> bool:
        """Note what a statement is about to do. Return whether it may run the project's functions or triggers."""
        effects = self.effects
        effects.has_write_statement |= info.kind in (StatementKind.WRITE, StatementKind.CODE) or info.has_write
        effects.may_pin |= info.may_pin
        effects.prevents_prepare |= info.prevents_prepare
        effects.has_advisory_lock |= any("advisory_xact" in name for name in info.calls)
        is_local = isinstance(info, SetInfo) and info.is_local
        effects.may_change_settings |= info.may_change_settings and not is_local
        effects.has_local_settings |= info.may_change_settings
        self.note_session_effects(info.effects)
        if info.kind is StatementKind.SCHEMA or info.word == "TRUNCATE" or "setval" in info.calls:
            self.update_base()

        # These statements take no snapshot, but a query of the catalog would fix the transaction's.
        if info.kind is StatementKind.SESSION or info.word in ("LOCK", "SHOW"):
            return False
        self._note_stored_code(info)
        return self._may_run_stored_code(info)

    def _note_stored_code(self, info: StatementInfo) -> None:
        """Note the effects of the functions, triggers and views that a statement names."""
        schema = self.session.schema
        if info.kind is not StatementKind.SCHEMA:
            if _is_plain_query(info):  # such a query fires no triggers
                names_of_code = info.calls | (info.words & schema.views())
            elif isinstance(info, DoInfo):
                names_of_code = info.words | info.names_in_code
            else:
                names_of_code = info.words
            self.note_session_effects(schema.session_effects(names_of_code))
        self.effects.may_write |= not _is_plain_query(info) or schema.needs_primary(info.words, info.calls)

    def _may_run_stored_code(self, info: StatementInfo) -> bool:
        if info.kind is StatementKind.SCHEMA:  # every host runs the statement, and its code too
            return False
        schema = self.session.schema
        if info.kind is StatementKind.CODE or schema.needs_primary(info.words & schema.views(), calls=frozenset()):
            return True  # such a view may call any function
        code = schema.code_names()
        may_fire_triggers = not _is_plain_query(info) and not info.words.isdisjoint(code.tables)
        return may_fire_triggers or not info.calls.isdisjoint(code.functions)

    def note_session_effects(self, effects: SessionEffects) -> None:
        if effects != NO_EFFECTS:
            self.effects.in_session = combine(self.effects.in_session, effects.flags)
            # Even SET LOCAL has a lasting effect on a new custom setting, which is then empty instead of unknown.
            self.effects.may_change_settings |= self.router.note_effects(effects)

    def note_read_only_savepoint(self, name: str) -> None:
        """Record a savepoint of raftlog's in which the transaction may have become read-only.

        The commit must release that savepoint.
        """
        self.pending.add_savepoint(name)
        self.effects.may_be_read_only = True

    # What the transaction leaves in its database session (rule: sessions)

    def assume_session_state(self) -> None:
        """Assume all possible effects of the transaction, in case the database session is lost before it answers."""
        left = self.effects.in_session
        if self.effects.may_pin:
            left |= Effect.OBJECT
        self.session.assume_effects(left)
        if Effect.SETTING in left:
            self.router.settings_changed(self.session)

    def check_session_state(self) -> None:
        """Copy the settings that the finished transaction has made, and find out whether its session is now pinned."""
        session = self.session
        effects = self.effects
        self.assume_session_state()
        with suppress(psycopg.OperationalError, PrimaryLost, ReadNotConfirmed):
            if effects.may_change_settings or effects.ran_code or Effect.SETTING in effects.in_session:
                self.router.settings_changed(session, is_certain=False)
                session.restore_keepalive_settings()  # a RESET may have cleared them
                self.router.use(self.router.local)  # copies a remote session's settings to the local one
            if effects.may_pin or effects.ran_code or effects.in_session & LISTED:
                session.refresh_state()
            # A second call has nothing left to ask.
            effects.may_change_settings = False
            effects.may_pin = False
            effects.ran_code = False
            effects.in_session = _NOTHING


def _is_plain_query(info: StatementInfo) -> bool:
    """Return whether a statement's own text only reads, without locking rows, notifying or reading the clock."""
    return info.kind is StatementKind.READ and not info.needs_primary
