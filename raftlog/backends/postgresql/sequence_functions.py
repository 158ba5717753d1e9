"""The table and the functions through which sequences are replicated (rule: sequences). setup.py creates them.

The table raftlog_sequences is the replicated state. A host's own sequence objects are scratch space: a statement sets
them to the leader's positions during its *turn*. Between turns they rest at the reserved mark, so that a dump of the
database never repeats a value.

A turn is a shared advisory lock that one statement at a time acquires. Its holder may wait for a row whose own holder
needs the sequence, so a turn is *stolen* from a statement that waits for a lock. That statement then runs again.
"""

from __future__ import annotations

from typing import Final

# The first keys of the advisory locks. The second is the sequence's OID.
_TURN: Final = 0x7261_6601
_MUTEX: Final = 0x7261_6602
_COUNTERS: Final = 8  # of stolen turns. Sequences that share one cause each other needless reruns
_STEALS: Final = f"('raftlog.steals_' || id::oid::bigint % {_COUNTERS})::regclass"
# The project's role may lack privileges that raftlog's own statements need.
_OPTIONS: Final = "LANGUAGE plpgsql SET role = none SET client_min_messages = error SET search_path FROM CURRENT"
REPLICATED_SEQUENCES: Final = (
    "pg_sequence q JOIN pg_class c ON c.oid = q.seqrelid AND c.relpersistence <> 't' "
    "JOIN pg_namespace n ON n.oid = c.relnamespace AND n.nspname <> 'raftlog'"
)
NAME: Final = "quote_ident(n.nspname) || '.' || quote_ident(c.relname)"

_POSITION: Final = f"""
CREATE OR REPLACE FUNCTION raftlog.position_of(id regclass, OUT last bigint, OUT is_called boolean) {_OPTIONS} AS $$
BEGIN
    last := pg_sequence_last_value(id);
    is_called := last IS NOT NULL;
    IF NOT is_called THEN
        EXECUTE format('SELECT last_value FROM %s', id) INTO last;
    END IF;
END $$"""

# A regclass follows renames, and pg_dump writes it as a name. `start` is where the leadership `leader` began. `epoch`
# counts the times that the sequence was set. A sequence without a row has never been used.
_TABLE: Final = f"""DO $$ BEGIN IF to_regclass('raftlog_sequences') IS NULL THEN
    CREATE TABLE raftlog_sequences (
        sequence regclass PRIMARY KEY, identity text NOT NULL, epoch bigint NOT NULL, leader text NOT NULL,
        start bigint NOT NULL, start_is_called boolean NOT NULL, mark bigint NOT NULL, mark_is_called boolean NOT NULL);
    INSERT INTO raftlog_sequences SELECT q.seqrelid, '', 0, '', p.*, p.*
    FROM (SELECT q.* FROM {REPLICATED_SEQUENCES} OFFSET 0) AS q, raftlog.position_of(q.seqrelid) AS p
    WHERE p.is_called OR p.last <> q.seqstart;
END IF; END $$"""
_STEAL_COUNTERS: Final = "; ".join(f"CREATE SEQUENCE IF NOT EXISTS raftlog.steals_{each}" for each in range(_COUNTERS))

_STORED: Final = f"""
CREATE OR REPLACE FUNCTION raftlog.stored_sequence(id regclass) RETURNS TABLE (
    identity text, epoch bigint, leader text, start bigint, start_is_called boolean, mark bigint,
    mark_is_called boolean, increment bigint, stop bigint) {_OPTIONS} AS $$
BEGIN
    RETURN QUERY SELECT coalesce(s.identity, ''), coalesce(s.epoch, 0), coalesce(s.leader, ''),
        coalesce(s.start, q.seqstart), s.start_is_called IS TRUE, coalesce(s.mark, q.seqstart),
        s.mark_is_called IS TRUE, q.seqincrement, CASE WHEN q.seqincrement > 0 THEN q.seqmax ELSE q.seqmin END
    FROM pg_sequence q LEFT JOIN raftlog_sequences s ON s.sequence = q.seqrelid WHERE q.seqrelid = id;
END $$"""

_STORE: Final = f"""
CREATE OR REPLACE FUNCTION raftlog.store_sequence(regclass, text, bigint, text, bigint, boolean, bigint, boolean)
RETURNS void {_OPTIONS} AS $$
BEGIN
    INSERT INTO raftlog_sequences VALUES ($1, $2, $3, $4, $5, $6, $7, $8) ON CONFLICT (sequence) DO UPDATE
    SET (identity, epoch, leader, start, start_is_called, mark, mark_is_called) = ($2, $3, $4, $5, $6, $7, $8);
END $$"""

_FORGET_DROPPED: Final = f"""
CREATE OR REPLACE FUNCTION raftlog.forget_dropped_sequences() RETURNS void {_OPTIONS} AS $$
BEGIN
    DELETE FROM raftlog_sequences WHERE NOT EXISTS (SELECT FROM pg_sequence WHERE seqrelid = sequence);
END $$"""

_SET: Final = f"""
CREATE OR REPLACE FUNCTION raftlog.set_sequence(id regclass, last bigint, is_called boolean) RETURNS void {_OPTIONS}
AS $$
BEGIN
    PERFORM setval(id, least(greatest(last, seqmin), seqmax), is_called) FROM pg_sequence WHERE seqrelid = id;
END $$"""

# For apply, whose results must not depend on other sessions: RESTART locks them out until the transaction ends, and
# makes setval() transactional.
_SEIZE: Final = f"""
CREATE OR REPLACE FUNCTION raftlog.seize_sequence(id regclass, last bigint, is_called boolean) RETURNS void {_OPTIONS}
AS $$
BEGIN
    EXECUTE format('ALTER SEQUENCE %s RESTART', id);
    PERFORM raftlog.set_sequence(id, last, is_called);
END $$"""

# Moves the sequence to its mark, unless it is in use. Then the end of that turn does.
_REST: Final = f"""
CREATE OR REPLACE FUNCTION raftlog.rest_sequence(id regclass, may_go_back boolean) RETURNS void {_OPTIONS}
SET lock_timeout = 1 AS $$
BEGIN
    IF pg_try_advisory_lock({_TURN}, id::oid::int) THEN
        BEGIN
            PERFORM raftlog.set_sequence(id, s.mark, s.mark_is_called)
            FROM raftlog.stored_sequence(id) s, raftlog.position_of(id) p WHERE may_go_back
                OR (s.mark * sign(s.increment::numeric), s.mark_is_called)
                    > (p.last * sign(s.increment::numeric), p.is_called);
        EXCEPTION WHEN lock_not_available THEN  -- a migration is altering it
        WHEN OTHERS OR query_canceled THEN
            PERFORM pg_advisory_unlock({_TURN}, id::oid::int);
            RAISE;
        END;
        PERFORM pg_advisory_unlock({_TURN}, id::oid::int);
    END IF;
END $$"""

_TRY_TURN: Final = f"""
CREATE OR REPLACE FUNCTION raftlog.try_turn(id regclass, may_steal boolean) RETURNS boolean {_OPTIONS} AS $$
DECLARE
    key int := id::oid::int;
    is_mine boolean := false;
BEGIN
    IF pg_try_advisory_lock({_MUTEX}, key) THEN
        IF pg_try_advisory_lock({_TURN}, key) THEN
            is_mine := pg_try_advisory_lock_shared({_TURN}, key);
            PERFORM pg_advisory_unlock({_TURN}, key);
        ELSIF may_steal AND (SELECT bool_and(pg_blocking_pids(pid) <> '{{}}') FROM pg_locks
            WHERE (locktype, classid, objid, objsubid) = ('advisory', {_TURN}, id::oid, 2)
                AND database = (SELECT oid FROM pg_database WHERE datname = current_database())) THEN
            is_mine := pg_try_advisory_lock_shared({_TURN}, key);
            PERFORM nextval({_STEALS});
        END IF;
        PERFORM pg_advisory_unlock({_MUTEX}, key);
    END IF;
    RETURN is_mine;
END $$"""

# `ids` is sorted. `currvals` become the session's values of `drawn`, the last one that of lastval(). Then each sequence
# is set to its item of `lasts`, unless that is NULL.
_BEGIN_TURN: Final = f"""
CREATE OR REPLACE FUNCTION raftlog.begin_turn(
    ids oid[], lasts bigint[], are_called boolean[], drawn oid[], currvals bigint[]
) RETURNS TABLE (last bigint, is_called boolean, steals bigint) {_OPTIONS} AS $$
DECLARE
    id regclass;
    tries int;
BEGIN
    PERFORM pg_sequence_last_value(unnest(ids));  -- locks them, so that only the statement itself can wait in a turn
    FOREACH id IN ARRAY ids LOOP
        tries := 0;
        WHILE NOT raftlog.try_turn(id, tries > 4) LOOP
            tries := tries + 1;
            PERFORM pg_sleep(least(tries, 20) / 2000.0);
        END LOOP;
    END LOOP;
    FOR number IN 1..cardinality(drawn) LOOP
        PERFORM raftlog.set_sequence(drawn[number], currvals[number], false);
        PERFORM nextval(drawn[number]);
    END LOOP;
    FOR number IN 1..cardinality(ids) LOOP
        id := ids[number];
        IF lasts[number] IS NOT NULL THEN
            PERFORM raftlog.set_sequence(id, lasts[number], are_called[number]);
        END IF;
        RETURN QUERY SELECT p.*, coalesce(pg_sequence_last_value({_STEALS}), 0) FROM raftlog.position_of(id) p;
    END LOOP;
END $$"""

# If `undone`, it also releases the locks of a call that was cancelled. The sequences in `own` are not put to rest. With
# CACHE, a sequence's last value is ahead of the last one that was used.
_END_TURN: Final = f"""
CREATE OR REPLACE FUNCTION raftlog.end_turn(ids oid[], has_begun boolean, undone boolean, own oid[])
RETURNS TABLE (last bigint, is_called boolean, steals bigint, used bigint) {_OPTIONS} AS $$
DECLARE
    id regclass;
BEGIN
    FOREACH id IN ARRAY ids LOOP
        SELECT NULL, NULL INTO last, used;
        IF has_begun AND EXISTS (SELECT FROM pg_sequence WHERE seqrelid = id) THEN
            PERFORM pg_advisory_lock({_MUTEX}, id::oid::int);
            SELECT p.*, coalesce(pg_sequence_last_value({_STEALS}), 0) INTO last, is_called, steals
            FROM raftlog.position_of(id) p;
            IF (SELECT seqcache > 1 FROM pg_sequence WHERE seqrelid = id) THEN
                BEGIN
                    used := currval(id);
                EXCEPTION WHEN object_not_in_prerequisite_state THEN
                END;
            END IF;
            IF id <> ALL(own) AND current_setting('transaction_read_only') = 'off' THEN
                PERFORM raftlog.rest_sequence(id, false);
            END IF;
        END IF;
        PERFORM pg_advisory_unlock_shared({_TURN}, id::oid::int), pg_advisory_unlock({_MUTEX}, id::oid::int);
        WHILE undone AND (pg_advisory_unlock({_TURN}, id::oid::int) OR pg_advisory_unlock({_MUTEX}, id::oid::int)) LOOP
        END LOOP;
        RETURN NEXT;
    END LOOP;
END $$"""

STATEMENTS: Final = (
    _POSITION,
    _TABLE,
    _STEAL_COUNTERS,
    _STORED,
    _STORE,
    _FORGET_DROPPED,
    _SET,
    _SEIZE,
    _REST,
    _TRY_TURN,
    _BEGIN_TURN,
    _END_TURN,
)
# Before raftlog is removed from a database.
REST_ALL: Final = """DO $$ BEGIN
    IF to_regclass('raftlog_sequences') IS NOT NULL AND to_regproc('raftlog.rest_sequence') IS NOT NULL THEN
        PERFORM raftlog.rest_sequence(sequence, false) FROM raftlog_sequences JOIN pg_sequence ON seqrelid = sequence;
    END IF;
END $$"""
