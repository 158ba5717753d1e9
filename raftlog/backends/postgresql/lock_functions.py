"""The functions in the `raftlog` schema that statement locks use. setup.py creates them."""

from __future__ import annotations

from typing import Final

KEY_TEXT: Final = """
CREATE OR REPLACE FUNCTION raftlog.key_text(value record) RETURNS text LANGUAGE plpgsql STABLE {settings}
AS 'BEGIN RETURN value::text; END'"""

# For each index that a row is checked against as it is written: the columns that it uses, and SQL for the values that
# collide if they are equal. An exclusion constraint counts only with its equalities. Where equal values may have
# different texts, their hash is used.
_UNIQUE_INDEXES: Final = """
CREATE OR REPLACE FUNCTION raftlog.unique_indexes(relation oid)
RETURNS TABLE (name text, used text[], has_distinct_nulls boolean, compared text[], predicate text)
LANGUAGE sql STABLE SET search_path = pg_catalog AS $$
SELECT c.relname::text,
    ARRAY(SELECT quote_ident(a.attname) FROM pg_attribute a
          WHERE a.attrelid = i.indrelid AND (a.attnum = ANY((i.indkey::int2[])[0:i.indnkeyatts - 1])
              OR (i.indexprs IS NOT NULL OR i.indpred IS NOT NULL) AND a.attnum > 0 AND NOT a.attisdropped)
          ORDER BY array_position(i.indkey::int2[], a.attnum)),
    NOT i.indnullsnotdistinct,
    ARRAY(SELECT CASE
                WHEN t.typname IN ('numeric', 'citext', 'interval', 'jsonb', 'float4', 'float8')
                    AND NOT i.indisexclusion OR NOT o.collisdeterministic
                THEN format('CASE WHEN (%1$s) IS NOT NULL THEN hash_record_extended(ROW((%1$s)%2$s), 0) END',
                            pg_get_indexdef(i.indexrelid, a.attnum, false), ' COLLATE ' || o.oid::regcollation)
                ELSE pg_get_indexdef(i.indexrelid, a.attnum, false) END
          FROM pg_attribute a JOIN pg_type t ON t.oid = a.atttypid LEFT JOIN pg_collation o ON o.oid = a.attcollation
          WHERE a.attrelid = i.indexrelid AND a.attnum <= i.indnkeyatts AND (NOT i.indisexclusion OR EXISTS (
              SELECT FROM pg_constraint k JOIN pg_operator p ON p.oid = k.conexclop[a.attnum]
              WHERE k.conindid = i.indexrelid AND p.oprname = '='))
          ORDER BY a.attnum),
    pg_get_expr(i.indpred, i.indrelid)
FROM pg_index i JOIN pg_class c ON c.oid = i.indexrelid
WHERE i.indrelid = relation AND (i.indisunique OR i.indisexclusion) AND i.indimmediate ORDER BY c.relname
$$"""

# Whether a row with this xmax may be locked by a running subtransaction that is no older than `since`. SQL cannot tell
# a transaction's ID from that of a multixact, so both are tried.
_LOCKED_SINCE: Final = """
CREATE OR REPLACE FUNCTION raftlog.is_locked_since(locker xid, since xid, oldest_multixact xid) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog AS $$
DECLARE
    lockers xid[] := ARRAY[locker];
    own xid8 := pg_current_xact_id();
BEGIN
    IF mxid_age(locker) BETWEEN 1 AND mxid_age(oldest_multixact) THEN
        lockers := lockers || ARRAY(SELECT xid FROM pg_get_multixact_members(locker));
    END IF;
    FOREACH locker IN ARRAY lockers LOOP
        CONTINUE WHEN age(locker) > age(since);
        BEGIN
            IF pg_xact_status((own::text::bigint + age(own::xid) - age(locker))::text::xid8) = 'in progress' THEN
                RETURN true;
            END IF;
        EXCEPTION WHEN invalid_parameter_value THEN  -- no transaction has had this ID yet
        END;
    END LOOP;
    RETURN false;
END $$"""

# Raises one of PostgreSQL's own errors, so that the transaction is aborted as that error would abort it.
_FAIL: Final = """
CREATE OR REPLACE FUNCTION raftlog.fail(code text, message text, detail text) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    RAISE EXCEPTION USING ERRCODE = code, MESSAGE = message, DETAIL = detail;
END $$"""
# Leaves the transaction as a failed statement does.
ABORT: Final = "SELECT raftlog.fail('P0001', 'raftlog aborts this transaction', 'Its last statement has failed.')"

OTHERS: Final = (_UNIQUE_INDEXES, _LOCKED_SINCE, _FAIL)
