"""An array has the same text whether its values are escaped together or one by one."""

import pytest

from raftlog.backends.postgresql.sql.literals import as_array

pytestmark = pytest.mark.postgresql


@pytest.mark.parametrize(
    ("values", "text"),
    [
        (["a", "", "NULL", 'q"\\', "{,}"], r'{"a","","NULL","q\"\\","{,}"}'),
        (['q"\\', None], r'{"q\"\\",NULL}'),
        (["a\0b", "c"], '{"a\0b","c"}'),  # the server rejects this, which it would not if the value became two
        ([], "{}"),
    ],
)
def test_the_text_of_an_array(values, text):
    assert as_array(values) == text
