"""Replicates the positions of sequences (rule: sequences). Their values come from the primary's own sequences.

An entry carries the position of each sequence that its transaction has used (effects.sql), and the other hosts move
their sequences there.
"""

from __future__ import annotations

from typing import Final

from raftlog.backends.postgresql.primary.gate import OPTIONS

FUNCTIONS: Final = (
    f"""CREATE OR REPLACE FUNCTION raftlog.position_of(id regclass, OUT last bigint, OUT is_called boolean) {OPTIONS}
AS $$
BEGIN
    last := pg_sequence_last_value(id);
    is_called := last IS NOT NULL;
    IF NOT is_called THEN
        EXECUTE format('SELECT last_value, is_called FROM %s', id) INTO last, is_called;
    END IF;
END $$""",
    # Entries are not in the order in which their positions were read, so a sequence normally only moves forward.
    f"""CREATE OR REPLACE FUNCTION raftlog.move_sequence(name text, last bigint, is_called boolean, may_go_back boolean)
RETURNS void {OPTIONS} AS $$
BEGIN
    PERFORM setval(seqrelid, least(greatest($2, seqmin), seqmax), $3) FROM pg_sequence, raftlog.position_of(seqrelid) p
    WHERE seqrelid = to_regclass(name) AND (may_go_back OR seqcycle
        OR ($2 * sign(seqincrement::numeric), $3) > (p.last * sign(seqincrement::numeric), p.is_called));
END $$""",
)
MOVE: Final = "SELECT raftlog.move_sequence(%s, %s, %s, %s)"
