"""The page's sentence on how the cluster is."""

import pytest

from demo_site.room.view import health_of


@pytest.mark.parametrize(
    ("up", "together", "told"),
    [
        (7, 7, "7 of 7 up; 3 more may fail."),
        (4, 4, "4 of 7 up; none may fail."),
        (7, 4, "All 7 are up, 4 can reach each other: still a majority."),
        (2, 1, "2 of 7 are up, no two can reach each other: no majority, so no transfer can be committed."),
        (6, 3, "6 of 7 are up, 3 can reach each other: no majority, so no transfer can be committed."),
    ],
)
def test_a_server_that_is_cut_off_is_not_called_dead(up, together, told):
    assert health_of(7, up, together, "a") == told
