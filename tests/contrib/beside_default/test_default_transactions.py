"""The transactions of `default` are redirected in one thread, and only until the block ends."""

import contextvars
from concurrent.futures import ThreadPoolExecutor

import pytest
from django.db import connections, transaction

from raftlog.contrib.beside_default.django_internals.default_transactions import redirecting_default_transactions

pytestmark = pytest.mark.usefixtures("other")


@pytest.fixture
def other(transactional_db, tmp_path):
    options = {"ENGINE": "django.db.backends.sqlite3", "NAME": tmp_path / "other.sqlite3"}
    connections.settings["other"] = connections.configure_settings({"default": options})["default"]
    connections["other"].connect()
    yield
    connections["other"].close()
    del connections["other"], connections.settings["other"]


@transaction.atomic
def aliases_in_transaction():
    return [alias for alias in connections if connections[alias].in_atomic_block]


def test_a_function_that_was_decorated_earlier_is_redirected_until_the_block_ends():
    with redirecting_default_transactions("other"):
        assert aliases_in_transaction() == ["other"]
    assert aliases_in_transaction() == ["default"]
    assert transaction.get_connection() is connections["default"]


def test_another_thread_is_not_redirected_even_if_it_shares_the_context():
    with redirecting_default_transactions("other"), ThreadPoolExecutor(1) as pool:
        assert pool.submit(contextvars.copy_context().run, aliases_in_transaction).result() == ["default"]
        pool.submit(connections.close_all).result()


def test_the_callers_block_ends_on_default():
    committed = []
    with transaction.atomic():
        transaction.on_commit(lambda: committed.append(True))
        with transaction.atomic("other"), redirecting_default_transactions("other"):
            transaction.set_rollback(True)
    assert committed == [True]


def test_a_hook_without_an_alias_is_told_from_one_that_names_the_target():
    ran = []
    with transaction.atomic():
        with transaction.atomic("other"), redirecting_default_transactions("other"):
            transaction.on_commit(lambda: ran.append("without an alias"))
            transaction.on_commit(lambda: ran.append("other"), using="other")
        assert ran == ["other"]
    assert ran == ["other", "without an alias"]
