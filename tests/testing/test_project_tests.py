"""A project's own tests run unmodified, and leave its real database, data directory and node alone."""

import secrets
import shutil
import socket
import tempfile
from contextlib import closing
from pathlib import Path

import pytest

from tests import services
from tests.testing.project_runs import run, run_pytest

pytestmark = [pytest.mark.processes, pytest.mark.long("clusters")]

CLUSTER = {"NODE_ID": "a", "MEMBERS": {name: f"ws://127.0.0.1:{port}" for port, name in enumerate("abc", 1)}}
PROJECT = Path(__file__).parent / "project"


@pytest.fixture
def project():
    """Returns a function that writes the project. Afterwards, nothing may have connected to the node's socket."""
    # The path of tmp_path may be too long for a socket.
    with tempfile.TemporaryDirectory() as name, closing(socket.socket(socket.AF_UNIX)) as node:
        directory = Path(name)

        def write(kind, raftlog):
            database = {"ENGINE": "raftlog.backends.sqlite3", "NAME": str(directory / "real.sqlite3")}
            if kind == "file":
                database["TEST"] = {"NAME": "test.sqlite3"}
            elif kind == "postgresql":
                database = services.postgresql("public") | {"ENGINE": "raftlog.backends.postgresql"}
                database["TEST"] = {"NAME": f"test_project_{secrets.token_hex(4)}"}
            own = f"DATABASES = {{'default': {database!r}}}\n" + (f"RAFTLOG = {raftlog!r}\n" if raftlog else "")
            shutil.copytree(PROJECT, directory, ignore=shutil.ignore_patterns("__pycache__"), dirs_exist_ok=True)
            (directory / "settings.py").write_text((PROJECT / "settings.py").read_text() + own)
            return directory

        (directory / "real.sqlite3").touch()
        (directory / "raft").mkdir()
        node.bind(str(directory / "raft" / "node.sock"))
        node.listen()
        node.setblocking(False)
        yield write
        with pytest.raises(BlockingIOError):
            node.accept()
        assert [path.name for path in (directory / "raft").iterdir()] == ["node.sock"]
        assert b"shop_item" not in (directory / "real.sqlite3").read_bytes()
        assert not list(directory.glob("test*.sqlite3*"))


def assert_passes(directory, count, *arguments):
    ran = run(directory, "-m", "django", "test", "--settings=settings", "--noinput", *arguments)
    assert ran.returncode == 0, ran.stdout + ran.stderr
    assert f"Ran {count} test" in ran.stderr


@pytest.mark.parametrize(("kind", "raftlog"), [("memory", None), ("file", CLUSTER), ("postgresql", CLUSTER)])
def test_djangos_runner_in_parallel(project, kind, raftlog):
    assert_passes(project(kind, raftlog), 5, "--parallel=2", "reads_at_import", "shop")


def test_a_database_that_was_kept_is_used_again(project):
    directory = project("file", None)
    for _ in range(2):
        assert_passes(directory, 2, "--keepdb", "shop.tests.RolledBack")
    (directory / "test.sqlite3").unlink()
    for path in directory.glob("test.sqlite3-*"):
        path.unlink()


@pytest.mark.parametrize(("kind", "raftlog"), [("memory", CLUSTER), ("postgresql", None)])
def test_pytest_django(project, kind, raftlog):
    ran = run_pytest(project(kind, raftlog), "--ds=settings", "-n1", "shop/tests.py")
    assert "5 passed" in ran.stdout, ran.stdout + ran.stderr


def test_a_test_without_a_database_cannot_reach_the_node(project):
    assert_passes(project("memory", None), 1, "without_database")
