"""`raft check-host` runs pg_dump and pg_restore, and advises persistent connections."""

import os
from types import SimpleNamespace

import pytest

from raftlog.backends.postgresql import host_checks
from raftlog.backends.postgresql.host_checks import program_rows
from raftlog.operations.host_checks import FAILED, OK, WARNING
from tests.backends.postgresql.snapshots import SETTINGS, database

pytestmark = [pytest.mark.postgresql, pytest.mark.usefixtures("database")]

__all__ = ["database"]  # the fixture


def test_programs_that_work_pass():
    assert [row[:2] for row in program_rows(SETTINGS)] == [("pg_dump", OK), ("pg_restore", OK)]


@pytest.mark.parametrize(
    ("name", "error", "expected"),
    [
        ("pg_dump", "aborting because of server version mismatch", FAILED),
        ("pg_restore", "unsupported version (1.16) in file header", WARNING),
    ],
)
def test_a_program_that_fails_is_reported_with_its_error(tmp_path, monkeypatch, name, error, expected):
    (tmp_path / name).write_text(f"#!/bin/sh\necho '{error}' >&2; exit 1")
    (tmp_path / name).chmod(0o700)
    monkeypatch.setenv("PATH", f"{tmp_path}{os.pathsep}{os.environ['PATH']}")
    *_, (subject, result, text) = program_rows(SETTINGS)
    assert (subject, result) == (name, expected)
    assert error in text


def test_a_missing_pg_dump_fails(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(tmp_path))
    [(_, result, text)] = program_rows(SETTINGS)
    assert result == FAILED
    assert "pg_dump is not installed" in text


@pytest.mark.parametrize(
    ("database", "is_advised"),
    [({}, True), ({"CONN_MAX_AGE": 600}, False), ({"CONN_MAX_AGE": None}, False), ({"OPTIONS": {"pool": True}}, False)],
)
def test_a_connection_for_each_request_gets_a_warning(monkeypatch, database, is_advised):
    connection = SimpleNamespace(settings_dict={"CONN_MAX_AGE": 0, "OPTIONS": {}} | database)
    monkeypatch.setattr(host_checks, "connections", {"default": connection})
    rows = list(host_checks.reuse_rows(SimpleNamespace(database="default")))
    assert [(result, "CONN_MAX_AGE" in detail) for _, result, detail in rows] == [("warning", True)] * is_advised
