"""System checks of a project with a raftlog ENGINE: each mistake is found, and a right project has none."""

import sqlite3
from contextlib import closing

import pytest
from django.db import connections
from django.test import override_settings

from raftlog import checks
from raftlog.commands.registry import registry

OURS = "raftlog.backends.sqlite3"
TWO_NODES = {"NODE_ID": "a", "MEMBERS": {"a": "ws://127.0.0.1:8001", "b": "ws://127.0.0.1:8002"}}
RETRY = "raftlog.middleware.RetryConflictsMiddleware"
LOCAL = {"default": {"BACKEND": "django.core.cache.backends.locmem.LocMemCache"}}


def ids(messages):
    return [message.id.removeprefix("raftlog.") for message in messages]


@pytest.fixture
def options(monkeypatch):
    """The OPTIONS of a default database with raftlog's ENGINE. The test can fill them."""
    options = {}
    ours = dict(connections.settings["default"], ENGINE=OURS, OPTIONS=options)
    monkeypatch.setitem(connections.settings, "default", ours)
    monkeypatch.setattr(connections["default"], "settings_dict", ours)
    return options


def test_a_stock_engine_is_an_error_that_names_the_engine_to_set(options):
    with override_settings(RAFTLOG=TWO_NODES):
        assert ids(checks.check_engine(None)) == []
        connections.settings["default"]["ENGINE"] = "django.db.backends.sqlite3"
        [message] = checks.check_engine(None)
    assert message.id == "raftlog.E024"
    assert repr(OURS) in message.hint
    assert ids(checks.check_engine(None)) == ["E024"]  # one node


def test_an_engine_of_ours_belongs_to_the_replicated_alias(options, monkeypatch):
    monkeypatch.setitem(connections.settings, "second", {**connections.settings["default"], "NAME": "another.sqlite3"})
    [message] = checks.check_engine(None)
    assert message.id == "raftlog.E015"
    assert "'second'" in message.msg


@pytest.mark.parametrize(
    ("given", "expected"),
    [
        ({}, []),
        ({"timeout": 5, "init_command": "PRAGMA synchronous=NORMAL;"}, []),
        ({"init_command": "PRAGMA journal_mode='wal'; PRAGMA foreign_keys = ON; PRAGMA legacy_alter_table=0"}, []),
        ({"init_command": "PRAGMA journal_mode=WAL; PRAGMA locking_mode(EXCLUSIVE)"}, ["E016"]),
        ({"init_command": "PRAGMA synchronous=NORMAL; pragma journal_mode = delete"}, ["E016"]),
        ({"init_command": "PRAGMA main.foreign_keys=OFF"}, ["E016"]),
        ({"transaction_mode": "IMMEDIATE"}, []),
    ],
)
def test_an_option_that_raftlog_cannot_use_is_reported(options, given, expected):
    options |= given
    assert ids(checks.check_options(None)) == expected


def test_an_old_sqlite_is_an_error(options, monkeypatch):
    monkeypatch.setattr(sqlite3, "sqlite_version_info", (3, 36, 0))
    assert ids(checks.check_options(None)) == ["E017"]


@pytest.mark.parametrize(
    ("middleware", "vendor", "words"),
    [
        ([], "postgresql", ""),
        ([RETRY, "other"], "postgresql", ""),
        (["other"], "postgresql", ""),
        (["other"], "sqlite", ""),
        (["other", RETRY], "sqlite", "not first"),
    ],
)
def test_retry_conflicts_must_be_the_first_middleware(options, monkeypatch, middleware, vendor, words):
    monkeypatch.setattr(connections["default"], "vendor", vendor)
    with override_settings(MIDDLEWARE=middleware):
        messages = checks.check_middleware(None)
    assert ids(messages) == (["W006"] if words else [])
    assert all(words in message.msg for message in messages)


@pytest.mark.parametrize(
    ("engine", "expected"),
    [("db", []), ("signed_cookies", []), ("cached_db", []), ("file", ["W007"]), ("cache", ["W007"])],
)
def test_sessions_that_only_one_host_knows_give_a_warning_with_several_nodes(engine, expected, monkeypatch):
    monkeypatch.setattr(checks.apps, "is_installed", lambda name: True)
    with override_settings(
        SESSION_ENGINE=f"django.contrib.sessions.backends.{engine}", CACHES=LOCAL, RAFTLOG=TWO_NODES
    ):
        assert ids(checks.check_sessions(None)) == expected
    with override_settings(SESSION_ENGINE=f"django.contrib.sessions.backends.{engine}", CACHES=LOCAL):
        assert ids(checks.check_sessions(None)) == []


@pytest.mark.parametrize(("engine", "expected"), [("db", ["W015"]), ("cached_db", ["W015"]), ("signed_cookies", [])])
def test_a_session_that_is_saved_with_each_page_gives_a_warning(engine, expected, monkeypatch):
    monkeypatch.setattr(checks.apps, "is_installed", lambda name: True)
    with override_settings(
        SESSION_ENGINE=f"django.contrib.sessions.backends.{engine}", SESSION_SAVE_EVERY_REQUEST=True, RAFTLOG=TWO_NODES
    ):
        assert ids(checks.check_sessions(None)) == expected


def test_atomic_requests_gives_a_warning_only_in_a_project_with_commands(options, monkeypatch):
    connections.settings["default"] |= {"ATOMIC_REQUESTS": True, "NAME": "db.sqlite3"}
    monkeypatch.setattr(registry, "known", lambda: [("buy", 1)])
    assert ids(checks.check_database(None)) == ["W003"]
    monkeypatch.setattr(registry, "known", list)
    assert ids(checks.check_database(None)) == []


def test_what_the_database_holds_is_named(make_database, monkeypatch):
    database = make_database()
    alias = database.connection.alias

    def run_checks():
        with override_settings(RAFTLOG={"DATABASE": alias}):
            return checks.check_schema(None, databases=[alias])

    assert run_checks() == []
    raw = database.local_transaction
    with raw.internal():
        raw.cursor.execute("CREATE TRIGGER audit AFTER INSERT ON plain BEGIN SELECT 1; END")
        raw.cursor.execute("CREATE VIRTUAL TABLE words USING fts5(body)")
        assert run_checks() == []
        raw.cursor.execute("CREATE TRIGGER now AFTER INSERT ON pair BEGIN INSERT INTO words VALUES (random()); END")
    [message] = run_checks()
    assert (message.id, "'now' of pair fills words, and uses random" in message.msg) == ("raftlog.E019", True)
    assert checks.check_schema(None, databases=None) == []
    with raw.internal():
        raw.cursor.execute("DROP TRIGGER now")
    assert run_checks() == []


def test_rows_that_no_log_holds_are_named_before_a_migration_meets_them(options, monkeypatch, tmp_path):
    database = tmp_path / "db.sqlite3"
    with closing(sqlite3.connect(database)) as raw:
        raw.execute("CREATE TABLE thing (id integer PRIMARY KEY)")
        raw.execute("INSERT INTO thing VALUES (1)")
        raw.commit()
    monkeypatch.setitem(connections["default"].settings_dict, "NAME", str(database))
    (message,) = checks.check_adopted(None, databases=["default"])
    assert "has not replicated (1 table with 1 row)" in message.msg
    assert "raft init --adopt" in message.hint
    assert checks.check_adopted(None) == []


def test_a_missing_program_for_snapshots_of_postgresql_gives_a_warning(options, monkeypatch):
    monkeypatch.setattr(connections["default"], "vendor", "postgresql")
    monkeypatch.setattr(checks.shutil, "which", lambda name: None if name == "pg_dump" else name)
    [message] = checks.check_snapshots(None)
    assert message.id == "raftlog.W008"
    assert message.msg.startswith("pg_dump was not found")
