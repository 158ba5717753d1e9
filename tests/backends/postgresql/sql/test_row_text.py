"""A row keeps its values when it is written as a composite literal and parsed again."""

import random

import pytest

from raftlog.backends.postgresql.sql.row_text import SEPARATOR, count_records, fields, parse_records, record

pytestmark = pytest.mark.postgresql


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


def test_no_value_is_taken_for_the_end_of_a_field_or_a_record():
    chance = random.Random(0)

    def value():
        text = "".join(chance.choices(["a", ",", '"', "\\", "(", ")", " ", ")\\("], k=chance.randint(0, 4)))
        return None if chance.random() < 0.2 else text

    for _ in range(2_000):
        images = [tuple(value() for _ in range(chance.randint(1, 3))) for _ in range(chance.randint(1, 4))]
        records = SEPARATOR.join(map(record, images))
        assert (parse_records(records), count_records(records)) == (images, len(images))
