"""A replicated database for each test: a SQLite file, or a schema in PostgreSQL."""

import contextlib
import functools
import uuid
from pathlib import Path

import pytest
from asgiref.sync import SyncToAsync
from django.core.management import call_command
from django.db import connection, connections

from raftlog.client import propose
from raftlog.client.node_log import NodeLog, log_replaced, use_log
from raftlog.client.transaction_log import InlineLog
from raftlog.conf import forget_settings
from tests.apply.node import OneNode
from tests.apply.warehouse import commands
from tests.apply.warehouse.models import MODELS
from tests.backends import postgresql
from tests.marks import VENDORS


@contextlib.contextmanager
def default_database(settings_of_it: dict):
    """Inside this context, DATABASES["default"] has these settings in all threads."""
    before, connection_before = connections.settings["default"], connections["default"]
    connections.settings["default"] = connections.configure_settings({"default": settings_of_it})["default"]
    connections["default"] = connections.create_connection("default")
    forget_settings()
    _forget_async_connection()
    try:
        yield
    finally:
        _forget_async_connection()
        connections["default"].close()
        connections.settings["default"] = before
        connections["default"] = connection_before


def _forget_async_connection():
    """Close the connection of sync_to_async()'s thread, which outlives a test and keeps its database."""

    def forget():
        connections["default"].close()
        del connections["default"]

    SyncToAsync.single_thread_executor.submit(forget).result()


def make_tables(*more) -> None:
    with connection.schema_editor() as editor:
        for model in (*MODELS, *more):
            editor.create_model(model)


@contextlib.contextmanager
def before_any_entry(settings_of_it: dict, models=()):
    """A database that has the empty tables of the warehouse and of `models`, although it has applied no entry."""
    stock = settings_of_it["ENGINE"].replace("raftlog.", "django.db.")
    with default_database(settings_of_it | {"ENGINE": stock}):
        make_tables(*models)
    with log_replaced("default", InlineLog()), default_database(settings_of_it):
        yield


def sqlite_file(directory) -> dict:
    name, options = directory / f"{uuid.uuid4().hex}.sqlite3", {"init_command": "PRAGMA synchronous = OFF"}
    return {"ENGINE": "raftlog.backends.sqlite3", "NAME": str(name), "OPTIONS": options}


@contextlib.contextmanager
def migrated_sqlite(directory):
    """A database whose tables were made by entries of the current log."""
    with default_database(sqlite_file(directory)):
        make_tables()
        yield


@functools.cache
def _file_with_tables(models: tuple) -> bytes:
    """Making the tables takes longer than most tests, so they start from a copy."""
    with default_database({"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}):
        make_tables(*models)
        with contextlib.closing(connection.connection) as raw:  # Django never closes a database in memory
            return raw.serialize()


@contextlib.contextmanager
def sqlite_database(directory, models=()):
    """Like before_any_entry(), for a new file in `directory`."""
    file = sqlite_file(directory)
    Path(file["NAME"]).write_bytes(_file_with_tables(tuple(models)))
    with log_replaced("default", InlineLog()), default_database(file):
        yield


def postgresql_database(models=()):
    return before_any_entry(postgresql.settings(0), models)


@pytest.fixture(scope="module")
def project_database(tmp_path_factory, django_db_setup, django_db_blocker):
    """Give the `db` fixture and TestCase a raftlog ENGINE, which the settings of this suite don't have."""
    file = sqlite_file(tmp_path_factory.mktemp("project"))
    with log_replaced("default", InlineLog()), default_database(file):
        with django_db_blocker.unblock():
            call_command("migrate", run_syncdb=True, verbosity=0, skip_checks=True)
        yield


@pytest.fixture
def sqlite(tmp_path, django_db_blocker):
    with django_db_blocker.unblock(), sqlite_database(tmp_path):
        yield


@pytest.fixture
def replicated_sqlite(tmp_path, django_db_blocker):
    """A function that opens a database of the replicated backend, with the tables of the warehouse."""
    use_log("default", InlineLog())

    @contextlib.contextmanager
    def opened():
        with django_db_blocker.unblock(), migrated_sqlite(tmp_path):
            yield

    return opened


@pytest.fixture(params=VENDORS)
def database(request, tmp_path, django_db_blocker):
    """A database of each vendor."""
    made = sqlite_database(tmp_path) if request.param == "sqlite" else postgresql_database()
    with django_db_blocker.unblock(), made:
        yield request.param


@pytest.fixture
def node(sqlite, monkeypatch):
    monkeypatch.setattr(propose, "ANSWER_GRACE", 0.0)
    before = propose._process.factory
    with log_replaced("default", NodeLog()):
        made = OneNode()
        propose.set_proposer_factory(lambda: made)
        yield made
        made.stop()
    propose.set_proposer_factory(before)


@pytest.fixture
def nails(node):
    commands.add_item.propose(name="nail", stock=100)
    return node
