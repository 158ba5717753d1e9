"""A replicated PostgreSQL database, which must equal its replica when the test ends."""

from contextlib import closing

import pytest

from tests.backends.postgresql import Database


@pytest.fixture
def database(django_db_blocker):
    with django_db_blocker.unblock(), closing(Database()) as made:
        yield made
        made.assert_equal()
