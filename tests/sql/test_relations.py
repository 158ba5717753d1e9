"""Each name in the place of a table is found."""

import pytest

from raftlog.sql.relations import relation_positions
from raftlog.sql.tokens import Words, postgresql_tokens


@pytest.mark.parametrize(
    ("sql", "expected"),
    [
        ("SELECT x, y FROM a, s.b AS z, ONLY c WHERE x IN (1, 2) GROUP BY x, y", "a b c"),
        ("SELECT * FROM a JOIN b USING (x, y), (c JOIN d ON f(x, y)), LATERAL (SELECT x, y FROM e) z", "a b c d e"),
        ("SELECT extract(year FROM x), x IS DISTINCT FROM y, (TABLE a) FROM b ORDER BY x, y", "a b"),
        ("SELECT z.from, 1 AS where FROM a z JOIN b ON z.order = 1, c", "a b c"),
        ("WITH z AS (SELECT * FROM a), y AS (VALUES (1), (2)) SELECT * FROM z UNION SELECT x, y FROM b", "a z b"),
        ("SELECT (SELECT z.as FROM a z), 1 AS distinct FROM values", "a values"),
        ("SELECT 1 IN a", "a"),
        ("COPY a TO STDOUT", "a"),
        ("COPY (SELECT x, y FROM a) TO STDOUT", "a"),
        ("SELECT 1)) FROM", ""),
    ],
)
def test_the_tables_of_a_query(sql, expected):
    words = Words(postgresql_tokens(sql))
    assert [words.text(position) for position in relation_positions(words)] == expected.split()
