"""What the description of a divergence says about the rows."""

import pytest

from raftlog.operations.divergence.diagnosis import Diagnoser


@pytest.mark.parametrize(
    ("sql", "expected"),
    [
        ("UPDATE t SET v = 'sesame' WHERE id = 17", "row 17 of table t differs in v"),
        ("INSERT INTO t VALUES (99, 'sesame')", "row 99 of table t is missing there"),
        ("INSERT INTO pair VALUES (1, 'sesame', NULL)", "row [1, '…'] of table pair is missing there"),
    ],
)
def test_a_divergence_names_rows_and_columns_but_no_value(two, sql, expected):
    """Its text and its fields go into the status, the node's log and the errors of every request."""
    here, there = two
    here.raw.execute(sql)
    diagnoser = Diagnoser("a", None, here.reader, lambda peer, request: there.read_rows(request), ["b"], None, bool)
    divergence = diagnoser.changed_by_hand("pair" if "pair" in sql else "t", 1)
    assert str(divergence).endswith(expected)
    assert "sesame" not in repr(divergence)
