"""The page's sentence on how the cluster is."""

import pytest

from demo_site.room.view import health_of


@pytest.mark.parametrize(
    ("up", "together", "told"),
    [
        (7, 7, "7 of 7 up; 3 more may fail."),
        (4, 4, "4 of 7 up; none may fail."),
        (7, 4, "All 7 run, 4 are in touch: still a majority."),
        (6, 3, "6 of 7 run, 3 are in touch: no majority, so no payment counts."),
    ],
)
def test_a_server_that_is_cut_off_is_not_called_dead(up, together, told):
    assert health_of(7, up, together, "a") == told
