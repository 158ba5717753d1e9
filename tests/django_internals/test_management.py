"""Django calls the methods of management commands and migrations that raftlog replaces."""

import io
from contextlib import contextmanager
from functools import partial

import pytest
from django.contrib.staticfiles.management.commands import runserver as static_runserver
from django.core.management import call_command
from django.core.management.base import BaseCommand
from django.core.management.commands import runserver
from django.db import connection
from django.db.migrations import Migration, RunPython
from django.db.migrations.executor import MigrationExecutor
from django.db.migrations.loader import MigrationLoader
from django.db.migrations.state import ProjectState

from raftlog.django_internals import management, migrations


@pytest.fixture
def restored_methods(monkeypatch):
    monkeypatch.setattr(BaseCommand, "check", BaseCommand.check)
    monkeypatch.setattr(BaseCommand, "check_migrations", BaseCommand.check_migrations)
    monkeypatch.setattr(MigrationLoader, "check_consistent_history", MigrationLoader.check_consistent_history)


def test_the_raw_stream_adds_no_newline():
    stream = io.StringIO()
    management.raw_stream(BaseCommand(stdout=stream).stdout).write("text")
    assert (stream.getvalue(), management.raw_stream(stream)) == ("text", stream)


class Checked(BaseCommand):
    requires_system_checks = ["templates"]
    requires_migrations_checks = True

    def handle(self, **options):
        pass


def test_the_checks_of_commands_run_inside_the_block(db, restored_methods):
    entered = []

    @contextmanager
    def block():
        entered.append(True)
        yield

    management.wrap_checks(block)
    call_command(Checked(), skip_checks=False, stdout=io.StringIO())
    assert len(entered) == 2
    call_command("makemigrations", "auth", dry_run=True, stdout=io.StringIO())
    assert len(entered) == 3


def test_runserver_calls_the_function_before_it_serves(transactional_db, restored_methods, monkeypatch):
    events = []
    monkeypatch.setattr(BaseCommand, "check_migrations", lambda command: None)  # without raftlog's own function
    monkeypatch.setattr("sys.argv", ["manage.py", "runserver"])
    monkeypatch.setattr(runserver, "run", lambda *args, **kwargs: events.append("serve"))
    management.call_before_serving(partial(events.append, "call"))
    call_command(Checked())
    call_command(runserver.Command(), use_reloader=False, stdout=io.StringIO())
    assert events == ["call", "serve"]


def test_a_project_may_replace_the_class_of_runserver(restored_methods, monkeypatch):
    events = []
    command = type("Command", (static_runserver.Command,), {"__module__": "tests.settings"})
    monkeypatch.setattr(runserver, "Command", command)
    monkeypatch.setattr(BaseCommand, "check_migrations", lambda command: None)
    monkeypatch.setattr("sys.argv", ["manage.py", "runserver"])
    management.call_before_serving(partial(events.append, "call"))
    command().check_migrations()
    assert events == ["call"]


def test_the_executor_calls_the_replacements_inside_the_migrations_transaction(transactional_db):
    events = []

    def note(text):
        return lambda *arguments: events.append((text, connection.in_atomic_block))

    def wrapper(method, *arguments):
        note("wrapper")()
        method(*arguments)

    migration = Migration("0001_example", "example")
    migration.operations = [RunPython(note("forwards"), note("backwards"))]
    migrations.wrap_operation(migration.operations[0], wrapper)
    migrations.call_after(migration, applied=note("applied"), unapplied=note("unapplied"))
    executor = MigrationExecutor(connection)
    executor.unapply_migration(executor.apply_migration(ProjectState(), migration), migration)
    assert events == [(text, True) for text in ("wrapper", "forwards", "applied", "wrapper", "backwards", "unapplied")]


def test_deferred_sql_runs_early_and_once(transactional_db):
    with connection.schema_editor(collect_sql=True) as editor:
        editor.deferred_sql.append("SELECT 1")
        migrations.run_deferred_sql(editor)
        assert editor.collected_sql == ["SELECT 1;"]
    assert editor.collected_sql == ["SELECT 1;"]
