"""The refusals and differences that docs/compatibility.md lists. Any other fails the run."""

import re

from tests.regression.expected import Difference

REFUSED = (
    Difference("Temporary tables, views and triggers", "", "^temporary "),
    Difference("`ATTACH`", "", "^(ATTACH|DETACH) "),
    Difference("`OR FAIL`, `OR ROLLBACK`", "", "^OR (FAIL|ROLLBACK) "),
    Difference("declares `ON CONFLICT FAIL` or `ROLLBACK`", "", r"declares ON\s+CONFLICT"),
    Difference("`SAVEPOINT` outside a transaction", "", "^a savepoint outside"),
    Difference("a few are skipped or refused", "^PRAGMA"),
    Difference("whose columns hide its rowid", "", "hide its rowid"),
    Difference("A write in which `REPLACE` may delete rows", "", "REPLACE may delete rows of"),
    Difference("a trigger's `FAIL` stops the update", "", "Use ABORT instead of FAIL"),
    Difference("SQLite's other internal tables", "", "belongs to SQLite"),
    Difference("that is not a table's only row", "", "^sqlite_sequence cannot have"),
)
DIFFERENT = (
    Difference("`RAISE(ROLLBACK)`", "", r"^raftlog, stock: \{'in transaction': \[True, False\]\}$"),
    Difference('"foreign key mismatch"', "^INSERT", r"'message': \['foreign key mismatch - [^]]*, None\]"),
    Difference("`INSERT … SELECT *`", r"^INSERT .* SELECT \*", r"columns but \d+ values were supplied', None\]"),
    Difference("`sqlite_stat1` has no rows for them", "^SELECT .* sqlite_stat1", "raftlog_"),
    Difference("`sqlite_stat4` stays empty", "^SELECT .* sqlite_stat4", r"^raftlog, stock: \{'rows': \[\[\], "),
    Difference("`sqlite_temp_master` raftlog's triggers", "^SELECT .* sqlite_temp_(master|schema)", "raftlog_"),
    Difference("the shadow tables", "", "may not be (modified|dropped|altered)', None|reserved for internal use"),
    Difference("A statement that inserts no row", "", r"^raftlog, stock: \{'sqlite_sequence': [^:]*', 0\)[^:]*$"),
    Difference("FTS5's `'delete'` command", r"VALUES\s*\('delete'", "database disk image is malformed"),
    Difference("the hidden `rowid`", "", r"^raftlog, stock: \{'hidden rowids of \w+': [^:]*$"),
)


def is_expected(finding):
    listed = {"refused": REFUSED, "differs": DIFFERENT}.get(finding.kind, ())
    flags = re.IGNORECASE | re.DOTALL
    return any(
        re.search(each.sql, finding.sql, flags) and re.search(each.detail, finding.detail, flags) for each in listed
    )
