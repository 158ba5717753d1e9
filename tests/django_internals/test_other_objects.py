"""What raftlog reads and replaces on Django's other objects has the effect that raftlog assumes."""

import asyncio
import sqlite3
import unittest
from contextlib import closing

import pytest
from asgiref.sync import sync_to_async
from django.core.cache import CacheHandler
from django.core.files.storage import FileSystemStorage
from django.db import DEFAULT_DB_ALIAS, connections
from django.db.utils import ConnectionHandler
from django.dispatch import Signal
from django.test import TransactionTestCase
from django.test.utils import setup_test_environment, teardown_test_environment

from raftlog.django_internals import handlers, signals, sqlite_functions, storage, testing, threads


def test_the_connections_read_the_settings_again(monkeypatch):
    handler = ConnectionHandler({DEFAULT_DB_ALIAS: {}, "former": {}})
    monkeypatch.setattr(handlers, "connections", handler)
    assert "former" in list(handler)
    handlers.forget_database_settings()
    assert "former" not in list(handler)


def test_looking_for_a_cache_backend_creates_none():
    caches = CacheHandler()
    assert handlers.existing_item(caches, "default") is None
    backend = caches["default"]
    assert handlers.existing_item(caches, "default") is backend


def test_a_connection_stops_logging_its_queries(db, settings):
    settings.DEBUG = True
    with closing(connections.create_connection(DEFAULT_DB_ALIAS)) as connection:
        connection.cursor().execute("SELECT 1")
        handlers.stop_logging_queries(connection)
        connection.cursor().execute("SELECT 2")
        assert [query["sql"] for query in connection.queries] == ["SELECT 1"]


def test_an_alias_has_another_connection_inside_the_block():
    before, replacement = connections[DEFAULT_DB_ALIAS], object()
    with handlers.replacing_connections(DEFAULT_DB_ALIAS, lambda: replacement):
        assert connections[DEFAULT_DB_ALIAS] is replacement
    assert connections[DEFAULT_DB_ALIAS] is before


def test_a_receiver_counts_although_it_names_a_sender():
    def receiver(**kwargs):
        pass

    signal = Signal()
    assert not signals.has_any_receiver(signal)
    signal.connect(receiver, sender=int)
    assert signals.has_any_receiver(signal)


def test_a_storage_shows_only_its_own_permissions(settings):
    settings.FILE_UPLOAD_PERMISSIONS = 0o644
    plain, custom = FileSystemStorage(), FileSystemStorage(file_permissions_mode=0o640)
    assert (storage.own_file_mode(plain), storage.own_file_mode(custom)) == (0, 0o640)


def test_a_plain_sqlite_connection_gets_djangos_functions():
    with closing(sqlite3.Connection(":memory:")) as connection:
        sqlite_functions.register(connection)
        assert connection.execute("SELECT django_date_extract('year', '2026-05-01')").fetchall() == [(2026,)]


def test_the_thread_of_sync_to_async_shows_its_callers_event_loop():
    async def compare():
        return await sync_to_async(threads.calling_event_loop)() is asyncio.get_running_loop()

    assert asyncio.run(compare())


def test_the_test_environment_is_noticed():
    assert testing.is_testing()
    teardown_test_environment()
    try:
        assert not testing.is_testing()
    finally:
        setup_test_environment(debug=False)


@pytest.mark.django_db(transaction=True)
def test_the_function_is_called_after_a_test():
    events = []

    class Case(TransactionTestCase):
        def test(self):
            events.append("test")

    with testing.calling_after_each_test(lambda: events.append("after")):
        assert unittest.TestSuite([Case("test")]).run(unittest.TestResult()).wasSuccessful()
    assert events == ["test", "after"]
