"""The same database as in tests of apply, on both of raftlog's backends."""

import pytest

from raftlog.client.node_log import use_log
from raftlog.client.transaction_log import InlineLog
from tests.apply.conftest import default_database, make_tables, migrated_sqlite
from tests.backends import postgresql
from tests.marks import LONG_POSTGRESQL


@pytest.fixture(params=["sqlite", LONG_POSTGRESQL])
def replicated(request, tmp_path, django_db_blocker):
    """A default database with raftlog's ENGINE and the warehouse's tables. Yields the vendor."""
    use_log("default", InlineLog())
    with django_db_blocker.unblock():
        if request.param == "sqlite":
            with migrated_sqlite(tmp_path):
                yield request.param
        else:
            with default_database(postgresql.settings(0)):
                make_tables()
                yield request.param
