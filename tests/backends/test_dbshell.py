"""`dbshell` reads the replicated database, but cannot change it, because that would reach only one host."""

import sqlite3
import subprocess
from contextlib import closing

import pytest
from django.db.utils import ConnectionHandler

from tests import services
from tests.backends import postgresql

WRITES = ["UPDATE item SET price = 100", "ALTER TABLE item ADD COLUMN note text", "DROP TABLE item"]
CREATE = "CREATE TABLE item (price integer); INSERT INTO item VALUES (41)"


def client_of(database):
    return ConnectionHandler({"default": database})["default"].client


def assert_only_reads(client, capfd, *options):
    for statement in WRITES:
        with pytest.raises(subprocess.CalledProcessError):
            client.runshell([*options, statement])
        advice, error = capfd.readouterr().err.split("\n", 1)
        assert "`manage.py shell`" in advice
        assert "readonly" in error.replace("-", "")
    client.runshell([*options, "SELECT price + 1 FROM item"])
    assert "42" in capfd.readouterr().out


@pytest.mark.system
def test_sqlites_shell_only_reads(tmp_path, capfd):
    services.program("sqlite3")
    with closing(sqlite3.connect(tmp_path / "db")) as connection:
        connection.executescript(f"PRAGMA journal_mode = WAL; {CREATE}")
    assert_only_reads(client_of({"ENGINE": "raftlog.backends.sqlite3", "NAME": tmp_path / "db"}), capfd)


@pytest.mark.postgresql
def test_psql_only_reads_and_bypasses_a_pooler(settings, monkeypatch, capfd):
    services.program("psql")
    database = postgresql.settings(0)
    with postgresql.connect(database) as connection:
        connection.execute(CREATE)
    monkeypatch.setenv("PGOPTIONS", "-c default_transaction_read_only=off")
    settings.RAFTLOG = {"DIRECT_CONNECTION": f"port={database['PORT']}"}
    behind_pooler = database | {"ENGINE": "raftlog.backends.postgresql", "PORT": 1}
    assert_only_reads(client_of(behind_pooler), capfd, "--command")
