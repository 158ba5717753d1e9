"""A row keeps its values when it is written as a composite literal and parsed again."""

import pytest

from raftlog.backends.postgresql.sql.row_text import fields, record


@pytest.mark.parametrize(
    "image",
    [
        ("1", "a"),
        (None, None),
        ("", "x"),
        ('q"uo\\te', "(a,b)"),
        (" ", "\n\t"),
        ("{1,2}", "é€𝄞"),
        (None, "a", None),
        ("",),
    ],
)
def test_a_row_that_was_text_is_the_same_again(image):
    assert fields(record(image)) == image
