"""Packages that use the files, the caches or the backend around the database (docs/reference/packages.md)."""

import contextlib
import json
import os
import subprocess
import sys

import pytest

from raftlog.exceptions import RaftlogError
from tests import services
from tests.hosts import HostCluster
from tests.processes.postgresql_databases import node_databases
from tests.processes.shell import Shell

pytestmark = pytest.mark.long("scenarios")

SETTINGS = """
from raftlog.testing.node_settings import *
INSTALLED_APPS = ["raftlog", "django.contrib.contenttypes", "shop", "tests.processes.shelf", *{apps!r}]
MIGRATION_MODULES = {{"shelf": None}}
STORAGES = {{"default": {{"BACKEND": "django.core.files.storage.FileSystemStorage"}}}}
"""


@pytest.fixture
def project(tmp_path):
    """Return a function that installs packages, writes a project that uses them, and returns its cluster."""

    def make(requirements, apps, models="", settings="", hosts=3, **options):
        command = [sys.executable, "-m", "pip", "install", "-q", "--no-deps", "--target", tmp_path / "lib"]
        if requirements and subprocess.run([*command, *requirements.split()], check=False).returncode:
            services.missing(f"could not fetch {requirements}")
        (tmp_path / "lib/shop/migrations").mkdir(parents=True)
        (tmp_path / "lib/shop/__init__.py").touch()
        (tmp_path / "lib/shop/migrations/__init__.py").touch()
        (tmp_path / "lib/shop/models.py").write_text(f"from django.db import models\n{models}")
        (tmp_path / "lib/project.py").write_text(SETTINGS.format(apps=apps) + settings)
        cluster = stack.enter_context(HostCluster(hosts, tmp_path, settings_module="project", options=options))
        for host in cluster:
            host.directory.mkdir()
            host.environment["PYTHONPATH"] += f"{os.pathsep}{tmp_path / 'lib'}"
        cluster.shell = lambda name: Shell(cluster[name], stack)
        return cluster

    with contextlib.ExitStack() as stack:
        yield make


def begin(cluster):
    cluster["a"].manage("makemigrations", "shop")
    cluster.begin()


# Files

PHOTOS = """
from easy_thumbnails.fields import ThumbnailerImageField

class Photo(models.Model):
    image = ThumbnailerImageField(upload_to="photos")
"""
HELPERS = """
import io, PIL.Image, sorl.thumbnail
from django.core.files.base import ContentFile
from django.core.files.storage import default_storage as storage
from shop.models import Photo

def upload(photo, colour):
    PIL.Image.new("RGB", (400, 300), colour).save(data := io.BytesIO(), "PNG")
    photo.image.save(f"{colour}.png", ContentFile(data.getvalue()))

def thumbnails(photo):
    made = [sorl.thumbnail.get_thumbnail(photo.image, "40x30"), photo.image.get_thumbnail({"size": (80, 60)})]
    images = [PIL.Image.open(storage.path(each.name)).convert("RGB") for each in made]
    return [[each.name, image.width, image.getpixel((5, 5))[0] > 200] for each, image in zip(made, images)]
"""


def files_in(root):
    return {str(path.relative_to(root)): path.stat().st_mtime_ns for path in root.rglob("*") if path.is_file()}


def test_thumbnails_and_cleanup_work_on_three_hosts_of_which_one_is_down_for_a_while(project, tmp_path):
    requirements = "sorl-thumbnail==13.5.0 easy-thumbnails==2.10.1 django-cleanup==9.0.0"
    apps, media = ["sorl.thumbnail", "easy_thumbnails", "django_cleanup.apps.CleanupConfig"], tmp_path / "shared"
    cluster = project(requirements, apps, PHOTOS, f"MEDIA_ROOT = {str(media)!r}\n")
    begin(cluster)
    a, b, c = map(cluster.shell, "abc")
    assert [shell(HELPERS) for shell in (a, b, c)] == [None] * 3
    show = "connection.close(); result = thumbnails(Photo.objects.get(pk=1))"
    assert a("upload(Photo(), 'red'), upload(Photo(), 'green')") is None
    red = b(show)
    assert [each[1:] for each in red] == [[40, True], [80, True]]
    files = files_in(media)
    assert a(show) == c(show) == red
    assert files_in(media) == files  # no host has made the thumbnails again

    cluster["c"].kill()
    assert b("upload(Photo.objects.get(pk=1), 'blue')") is None
    blue = a(show)
    assert [each[1:] for each in blue] == [[40, False], [80, False]]
    assert a("Photo.objects.get(pk=2).delete()") is None
    cluster["c"].start()
    cluster.wait_for_leader(120)
    assert c(show) == blue
    names = set(files_in(media))
    assert {"photos/blue.png", blue[0][0], blue[1][0]} <= names
    assert not {"photos/red.png", "photos/green.png"} & names  # django-cleanup has removed them
    cluster["c"].manage("raft", "check-replicas")


# Caches

PRICE = "class Price(models.Model):\n    cents = models.IntegerField()\n"
FILE_CACHE = """
CACHES = {"default": {"BACKEND": "django.core.cache.backends.filebased.FileBasedCache", "LOCATION": __file__ + ".d"}}
CACHALOT_DATABASES, CACHALOT_ONLY_CACHABLE_TABLES = ["default"], ["shop_price"]
"""
BY_HAND = (
    "cache.get_or_set('cents', lambda: Price.objects.get().cents)",
    "Price.objects.update(cents=cents); cache.delete('cents')",
)


@pytest.mark.parametrize(
    ("requirements", "apps", "options", "code"),
    [
        (
            "django-cachalot==2.9.1",
            ["cachalot"],
            {},
            ("Price.objects.get().cents", "Price.objects.update(cents=cents)"),
        ),
        ("", [], {}, BY_HAND),
        ("", [], {"LEASES": False}, BY_HAND),
    ],
    ids=["cachalot", "by hand", "without leases"],
)
def test_a_lagging_host_puts_no_old_row_into_a_shared_cache(project, requirements, apps, options, code):
    cluster = project(requirements, apps, PRICE, FILE_CACHE, **options)
    begin(cluster)
    lagging = cluster.followers[0]
    writer, reader = cluster.shell(cluster.leader.node_id), cluster.shell(lagging.node_id)
    for shell in (writer, reader):
        assert shell("from django.core.cache import cache; from shop.models import Price; import threading") is None
    assert writer("Price.objects.create(cents=0)") is None
    read, write = code
    for cents in range(1, 6):
        assert reader("connection.close(); connection.cursor().execute('SELECT 1 FROM shop_price')") is None
        lagging.pause()
        assert writer(f"cents = {cents}; {write}") is None
        resume = f"threading.Timer(0.2, os.kill, [{lagging.pid}, 18]).start()"
        assert reader(f"{resume}; result = {read}") == cents
        lagging.resume()
        assert writer(f"result = {read}") == cents


# Packages that go by the name in ENGINE


def test_dbbackup_is_stopped_and_the_remedy_restores_every_table(project, tmp_path):
    storage = {"BACKEND": "django.core.files.storage.FileSystemStorage", "OPTIONS": {"location": str(tmp_path / "b")}}
    cluster = project("django-dbbackup==5.4.2", ["dbbackup"], settings=f"STORAGES['dbbackup'] = {storage}\n", hosts=1)
    with pytest.raises(RaftlogError, match=r"(?s)raftlog\.E022.*RAFTLOG\['BACKUP_STORAGE'\] to 'dbbackup'"):
        cluster["a"].manage("dbbackup")
    with (tmp_path / "lib/project.py").open("a") as file:
        file.write("INSTALLED_APPS.remove('dbbackup')\nRAFTLOG['BACKUP_STORAGE'] = 'dbbackup'\n")
    host = cluster["a"]
    run = "from django.db import connection; print(connection.cursor().execute({!r}).fetchall())".format
    host.shell(run("CREATE TABLE extra AS SELECT 'before' AS name"))
    host.manage("raft", "backup", "--storage", "dbbackup")
    host.shell(run("UPDATE extra SET name = 'after'"))
    host.manage("raft", "restore", "--storage", "dbbackup", "--replace", "--noinput", "--move-aside", "1")
    assert host.shell(run("SELECT name FROM extra")).endswith("[('before',)]")


VIEW = """
from django_db_views.db_view import DBView

class Answer(DBView):
    view_definition = "SELECT 42 AS id"

    class Meta:
        managed = False
"""


def test_view_migrations_for_the_stock_engine_are_stopped_and_the_remedy_creates_the_view(project, tmp_path):
    settings = "DATABASES['default']['ENGINE'] = os.environ.get('ENGINE', DATABASES['default']['ENGINE'])\n"
    settings += "SILENCED_SYSTEM_CHECKS = ['raftlog.E024']\n"  # the migration dates from before raftlog
    host = project("django-db-views==0.1.14 six", ["django_db_views"], VIEW, settings, hosts=1)["a"]
    host.environment["ENGINE"] = "django.db.backends.sqlite3"
    host.manage("makeviewmigrations", "shop")
    del host.environment["ENGINE"]
    host.database.unlink(missing_ok=True)
    with pytest.raises(RaftlogError, match=r"raftlog\.E023.* shop\.0001"):
        host.manage("migrate")
    (migration,) = tmp_path.glob("lib/shop/migrations/0001*.py")
    migration.write_text(migration.read_text().replace("django.db.backends.sqlite3", "raftlog.backends.sqlite3"))
    host.manage("migrate")
    assert host.shell("from shop.models import Answer; print(Answer.objects.get().pk)") == "42"


# Packages that bring a backend

TENANTS = """
DATABASE_ROUTERS = ["django_tenants.routers.TenantSyncRouter"]
SHARED_APPS, TENANT_APPS, TENANT_MODEL = INSTALLED_APPS, ["django.contrib.contenttypes"], "shop.Tag"
"""
USE = """
from django.db import connection, transaction
from shop.models import Tag
Tag.objects.create(name="x")
with transaction.atomic():
    inside = [tag.name for tag in Tag.objects.iterator()]
print(inside, [tag.name for tag in Tag.objects.iterator()])
"""


@pytest.mark.parametrize("binding", [False, True], ids=["client-side binding", "server-side binding"])
@pytest.mark.parametrize(
    ("requirements", "apps", "engine", "more"),
    [
        ("django-prometheus==2.5.0 prometheus-client", [], "django_prometheus.db.backends.postgresql", ""),
        ("django-postgres-extra==3.0.1 python-dateutil six", ["psqlextra"], "psqlextra.backend", ""),
        ("django-tenants==4.0.1", [], "django_tenants.postgresql_backend", TENANTS),
    ],
    ids=["prometheus", "postgres-extra", "tenants"],
)
def test_a_backend_works_under_wrapped_settings_on_postgresql(project, requirements, apps, engine, more, binding):
    with node_databases() as (server, prefix):
        database = server | {"ENGINE": engine, "NAME": f"{prefix}_a", "OPTIONS": {"server_side_binding": binding}}
        settings = f"INSTALLED_APPS.remove('raftlog')\nDATABASES = {{'default': {database}}}\n{more}"
        models = "class Tag(models.Model):\n    name = models.TextField()\n"
        host = project(requirements, apps, models, settings, hosts=1)["a"]
        host.environment |= {"DJANGO_SETTINGS_MODULE": "raftlog.settings", "RAFTLOG_WRAPPED_SETTINGS": "project"}
        host.manage("makemigrations", "shop")
        host.manage("migrate")
        assert host.shell(USE).endswith("['x'] ['x']")
        entries = map(json.loads, host.manage("raft", "log", "--json").splitlines())
        assert any(entry["kind"] == "transaction" and "shop_tag" in str(entry) for entry in entries)


# In a project's own tests

COMMANDS = """
from django.db import connection
from raftlog import command
from shop.models import Price

@command
def add_price() -> tuple:
    count = Price.objects.count()
    Price.objects.create(cents=1)
    return count, connection.schema_name
"""
TESTS = """
from django.test import TestCase
from shop.commands import *

class Test(TestCase):
    def test_the_query_cache_is_that_of_the_transaction(self):
        for count in (0, 2):
            self.assertEqual(Price.objects.count(), count)
            self.assertEqual(add_price.propose()[0], count)
            self.assertEqual(Price.objects.count(), count + 1)
            Price.objects.create(cents=2)

    def test_the_tenant_stays_with_the_caller(self):
        connection.set_schema("acme")
        self.assertEqual((add_price.propose()[1], connection.schema_name), ("public", "acme"))
"""


def test_a_command_in_a_test_shares_the_query_cache_but_not_the_tenant_on_postgresql(project, tmp_path):
    with node_databases() as (server, prefix):
        database = server | {"ENGINE": "django_tenants.postgresql_backend", "NAME": f"{prefix}_a", "OPTIONS": {}}
        settings = f"DATABASES = {{'default': {database}}}\nORIGINAL_BACKEND = 'raftlog.backends.postgresql'\n"
        settings += TENANTS + FILE_CACHE + "SILENCED_SYSTEM_CHECKS = ['raftlog.E027']\n"
        host = project("django-tenants==4.0.1 django-cachalot==2.9.1", ["cachalot"], PRICE, settings, hosts=1)["a"]
        host.manage("makemigrations", "shop")
        (tmp_path / "lib/shop/commands.py").write_text(COMMANDS)
        (tmp_path / "lib/shop/tests.py").write_text(TESTS)
        assert "Ran 2 tests" in host.manage("test", "shop", "--noinput")
