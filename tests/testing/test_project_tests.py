"""A project's own tests run unmodified, and leave its real database, data directory and node alone."""

import secrets
import socket
import tempfile
from contextlib import closing
from pathlib import Path

import pytest

from tests import services
from tests.testing.project_runs import run, run_pytest

pytestmark = [pytest.mark.processes, pytest.mark.long("clusters")]

CLUSTER = {"NODE_ID": "a", "MEMBERS": {name: f"ws://127.0.0.1:{port}" for port, name in enumerate("abc", 1)}}
FILES = {
    "settings.py": """
SECRET_KEY = "tests of a project"
INSTALLED_APPS = ["raftlog", "raftlog.contrib.locks", "shop"]
MIDDLEWARE = ["raftlog.middleware.RetryConflictsMiddleware"]
ROOT_URLCONF, STATIC_URL = "shop.urls", "/static/"
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
""",
    "shop/__init__.py": "",
    "shop/models.py": """
from django.db import models

class Item(models.Model):
    name = models.CharField(max_length=50)
""",
    "shop/migrations/__init__.py": "",
    "shop/migrations/0001_initial.py": """
from django.db import migrations, models

class Migration(migrations.Migration):
    operations = [
        migrations.CreateModel(
            "Item", [("id", models.BigAutoField(primary_key=True)), ("name", models.CharField(max_length=50))]
        ),
        migrations.RunSQL("INSERT INTO shop_item (name) VALUES ('seed')"),
    ]
""",
    "shop/commands.py": """
from raftlog import command
from shop.models import Item

@command
def rename(*, name: str) -> int:
    return Item.objects.update(name=name)
""",
    "shop/urls.py": """
from django.http import HttpResponse
from django.urls import path
from shop.commands import rename
from shop.models import Item

def add(request):
    Item.objects.create(name="new")
    return HttpResponse(rename.propose(name="live"))

urlpatterns = [path("add", add)]
""",
    "shop/tests.py": """
import urllib.request
from django.db import transaction
from django.test import LiveServerTestCase, TestCase, TransactionTestCase
from raftlog.operations.ask import fetch_status
from raftlog.conf import load_settings
from raftlog import lock
from raftlog.contrib import singleton
from raftlog.exceptions.proposals import NodeUnavailable
from shop.commands import rename
from shop.models import Item

def names():
    return sorted(Item.objects.values_list("name", flat=True))

class RolledBack(TestCase):
    def test_write(self):
        Item.objects.all().delete()
        Item.objects.create(name="tea")
        with lock("till", ttl=30):
            self.assertEqual(rename.propose(name="coffee"), 1)
        self.assertEqual(names(), ["coffee"])

    def test_no_node_answers(self):
        with self.assertRaises(NodeUnavailable):
            fetch_status(load_settings())

class Committed(TransactionTestCase):
    serialized_rollback = True

    def test_commit(self):
        with transaction.atomic():
            Item.objects.create(name="tea")
            transaction.on_commit(lambda: Item.objects.create(name="hook"))
        self.assertEqual(names(), ["hook", "seed", "tea"])

    def test_lead_until_the_process_exits(self):
        self.assertEqual(names(), ["seed"])
        self.assertTrue(singleton.election().campaign())

class Live(LiveServerTestCase):
    serialized_rollback = True

    def test_request(self):
        browser = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        self.assertEqual(browser.open(f"{self.live_server_url}/add").read(), b"2")
        self.assertEqual(names(), ["live", "live"])
""",
    "reads_at_import.py": """
from django.db import connection
connection.cursor().execute("SELECT 1")
""",
    "without_database.py": """
from django.test import SimpleTestCase
from raftlog.exceptions.proposals import NodeUnavailable
from shop.commands import rename

class NoDatabase(SimpleTestCase):
    def test_propose(self):
        with self.assertRaisesMessage(NodeUnavailable, "A test process cannot use"):
            rename.propose(name="real")
""",
}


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
            for path, text in (FILES | {"settings.py": FILES["settings.py"] + own}).items():
                (directory / path).parent.mkdir(exist_ok=True)
                (directory / path).write_text(text)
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
