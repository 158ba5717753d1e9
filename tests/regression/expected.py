"""The kinds of difference that docs/compatibility.md lists. Any other difference, except a refusal, fails the run."""

import re
from typing import NamedTuple


class Difference(NamedTuple):
    documented: str  # words of the compatibility page
    sql: str  # a pattern for the statement
    detail: str = ""  # a pattern for what differs


EXPECTED = (
    Difference(
        "The catalogs also show raftlog's own", r"\b(pg_trigger|information_schema\.triggers)\b", "'count'|'rows'"
    ),
    Difference("The catalogs also show raftlog's own", r"^CREATE TABLE .* FROM pg_class\b", "'count'|pg_"),
    Difference("`pg_locks` also shows", r"locks", r"\('gate_\d+', 'AccessShareLock'\)"),
    Difference("Runs without `CONCURRENTLY`", r"DETACH PARTITION \w+ CONCURRENTLY"),
    Difference("`EXPLAIN ANALYZE` counts", r"^SELECT explain_\w+\(", "Buffers: "),
    # The statements that follow such a rule find a table instead of a view.
    Difference("cannot turn a table into a view", '"_RETURN"', "to a view because it has triggers"),
    Difference("cannot turn a table into a view", r"\brules_fooview\b"),
)


def is_expected(finding):
    if finding.kind in ("refused", "break"):
        return finding.kind == "refused"
    flags = re.IGNORECASE | re.DOTALL
    return any(
        re.search(each.sql, finding.sql, flags) and re.search(each.detail, finding.detail, flags) for each in EXPECTED
    )
