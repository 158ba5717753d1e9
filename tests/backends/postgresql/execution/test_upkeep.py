"""The form of VACUUM that the other hosts run (rule: upkeep)."""

import pytest

from raftlog.backends.postgresql.execution.upkeep import without_full
from tests.backends.postgresql.single_host import database

pytestmark = pytest.mark.postgresql

__all__ = ["database"]  # the fixture


@pytest.mark.parametrize(
    ("sql", "elsewhere"),
    [
        ("VACUUM ANALYZE worded", "VACUUM ANALYZE worded"),
        ("vacuum full analyze worded", "VACUUM analyze worded"),
        ("VACUUM (FULL, ANALYZE) worded (n)", "VACUUM (FULL, ANALYZE, FULL false) worded (n)"),
    ],
)
def test_other_hosts_vacuum_without_full(database, sql, elsewhere):
    assert without_full(sql) == elsewhere
    before = database.run("SELECT pg_relation_filenode('worded')")
    database.run(elsewhere)
    assert database.run("SELECT pg_relation_filenode('worded')") == before
