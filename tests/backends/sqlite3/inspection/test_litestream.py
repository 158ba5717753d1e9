"""`raft init --adopt` and `raft check-host` fail beside Litestream, and say what to do."""

import re
import sqlite3
from contextlib import closing

import pytest

from raftlog.backends.sqlite3.inspection import litestream
from raftlog.conf import load_settings
from raftlog.exceptions.storage import RecoveryError
from raftlog.management.raft import check_host, init
from tests.apply.conftest import default_database


@pytest.fixture
def database(tmp_path, monkeypatch, django_db_blocker):
    """The path of a database that does not exist yet, on a host without processes."""
    monkeypatch.setattr(litestream, "PROCESSES", tmp_path / "proc")
    path = tmp_path / "db.sqlite3"
    with django_db_blocker.unblock(), default_database({"ENGINE": "raftlog.backends.sqlite3", "NAME": str(path)}):
        yield path


def test_its_tables_fail_the_check_and_the_adoption_until_the_advice_is_followed(database, tmp_path):
    settings = load_settings({"DATA_DIR": tmp_path / "raft"})
    with closing(sqlite3.connect(database)) as raw:
        raw.executescript("CREATE TABLE _litestream_seq (id, seq); CREATE TABLE _litestream_lock (id)")
        with pytest.raises(RecoveryError, match=r"Litestream .* Nothing was changed"):
            init.prepare(settings, {}, None)
        _, result, advice = check_host.database_row(settings)
        assert result == check_host.FAILED
        assert "disable" in advice
        raw.executescript(re.search('"(DROP .*)"', advice)[1])
    assert check_host.database_row(settings)[1] == check_host.OK


def test_the_advice_keeps_it_for_another_database(database, other_database):
    with closing(sqlite3.connect(database)) as raw:
        raw.execute("CREATE TABLE _litestream_seq (id, seq)")
    advice = litestream.litestream_problem("default")
    assert f"Keep it for DATABASES[{other_database!r}]" in advice
    assert "disable" not in advice


@pytest.mark.parametrize(
    ("command", "is_found"),
    [
        ("/usr/bin/litestream replicate db.sqlite3 s3://bucket/db", True),
        ("litestream replicate -config own.yml", True),
        ("litestream replicate -config=own.yml -exec gunicorn", True),
        ("litestream replicate other.sqlite3 s3://bucket/db", False),
        ("litestream restore db.sqlite3", False),
        ("less replicate db.sqlite3", False),
    ],
)
def test_its_process_is_found_before_the_database_exists(database, tmp_path, command, is_found):
    (process := tmp_path / "proc" / "41").mkdir(parents=True)
    (process / "cmdline").write_text(command.replace(" ", "\0") + "\0")
    (process / "cwd").symlink_to(tmp_path)
    (tmp_path / "own.yml").write_text(f'dbs:\n  - path: "{database}"  # the site\n')
    assert ("process 41" in litestream.litestream_problem("default")) == is_found
