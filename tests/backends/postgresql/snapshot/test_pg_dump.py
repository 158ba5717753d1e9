"""Running pg_dump: a missing program is named, and its arguments have no secret."""

import subprocess
from pathlib import Path

import pytest

from raftlog.backends.postgresql.snapshot import database as module
from raftlog.backends.postgresql.snapshot import pg_dump
from raftlog.exceptions.storage import SnapshotError
from raftlog.snapshots import make as snapshots
from tests.backends.postgresql.snapshots import ALIAS, database, set_applied_index, snapshot_of
from tests.file_modes import mode_of

pytestmark = pytest.mark.postgresql

__all__ = ["database"]  # the fixture


def test_a_missing_program_is_named_with_the_package_that_has_it(database, tmp_path, monkeypatch):
    set_applied_index(database, 7)
    monkeypatch.setattr(pg_dump.shutil, "which", lambda name: None)
    with pytest.raises(SnapshotError, match=r"pg_dump is not installed.*postgresql-client"):
        snapshot_of(tmp_path / "snapshot")
    assert list(tmp_path.iterdir()) == []
    assert snapshots.make_durable(ALIAS) == 7


def test_the_arguments_of_pg_dump_have_no_secret(database, tmp_path, monkeypatch):
    """Every user of the host can read them in the list of processes."""
    parameters, start, seen = pg_dump.connection_parameters, subprocess.Popen, []

    def watched(arguments, *, env, **options):
        service_file = Path(env["PGSERVICEFILE"])
        seen.append(
            ("sesame" in str(arguments), "sslpassword=sesame" in service_file.read_text(), mode_of(service_file))
        )
        return start(arguments, env=env, **options)

    monkeypatch.setattr(pg_dump, "connection_parameters", lambda alias: parameters(alias) | {"sslpassword": "sesame"})
    monkeypatch.setattr(subprocess, "Popen", watched)
    module.dump(ALIAS, tmp_path / "dump")
    assert seen == [(False, True, 0o600)]
