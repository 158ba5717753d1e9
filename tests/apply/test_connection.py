"""The settings of the connection that applies the log."""

from contextlib import closing

from django.db import connection

from tests.apply.conftest import default_database, sqlite_file
from tests.apply.log import apply_all, opened
from tests.apply.machines import new_machine

FILE = 1  # a value of temp_store


def test_the_journal_of_a_large_statement_is_a_file_even_if_the_project_prefers_memory(tmp_path, django_db_blocker):
    settings = sqlite_file(tmp_path) | {"OPTIONS": {"init_command": "PRAGMA temp_store = MEMORY"}}
    with django_db_blocker.unblock(), default_database(settings), closing(new_machine()) as machine:
        apply_all(machine, opened().payloads)
        assert connection.cursor().execute("PRAGMA temp_store").fetchone() == (FILE,)
