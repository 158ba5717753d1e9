"""ReplicatedRouter sends marked models to the replicated alias. A system check finds relations between two aliases."""

import subprocess
import sys
from pathlib import Path

import pytest
from django.contrib.auth.models import Group, User
from django.core.cache.backends.db import DatabaseCache
from django.db import models
from django.test import override_settings
from django.test.utils import isolate_apps
from django.utils.functional import SimpleLazyObject

from raftlog import checks
from raftlog.contrib.beside_default.checks.relations import find_crossing
from raftlog.models import ReplicatedModel
from raftlog.routers import ReplicatedRouter
from tests.lone_process import run_alone
from tests.startup import STARTUP

ROOT = Path(__file__).parents[1]
SETTINGS = """
from pathlib import Path
BASE_DIR = Path(__file__).parent
SECRET_KEY = "of a test, and long enough"
INSTALLED_APPS = ["django.contrib.contenttypes", "django.contrib.auth", "raftlog", "shop"]
DATABASES = {
    "default": {"ENGINE": "django.db.backends.sqlite3", "NAME": BASE_DIR / "local.sqlite3"},
    "replicated": {"ENGINE": "raftlog.backends.sqlite3", "NAME": BASE_DIR / "replicated.sqlite3"},
}
DATABASE_ROUTERS = ["raftlog.routers.ReplicatedRouter"]
RAFTLOG = {"DATABASE": "replicated"}
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
"""
MODELS = """
from django.db import models
from raftlog.models import ReplicatedModel

class Tag(ReplicatedModel):
    name = models.CharField(max_length=20)

class Item(ReplicatedModel):
    tags = models.ManyToManyField(Tag)

class Visit(models.Model):
    item_key = models.BigIntegerField()
"""
# Code that a process of the project runs.
USE = """
from django.db import connections
from shop.models import Item, Tag, Visit
item = Item.objects.create()
item.tags.add(Tag.objects.create(name="new"))
Visit.objects.create(item_key=item.pk)
print("found", Item.objects.get(tags__name="new").pk == item.pk, Visit.objects.count())
for alias in ("default", "replicated"):
    print(alias, [n for n in connections[alias].introspection.table_names() if n.startswith(("shop", "auth_user"))])
"""


@isolate_apps("tests")
@override_settings(RAFTLOG={"DATABASE": "other"})
def test_marked_models_and_their_join_tables_are_routed():
    class Marked(ReplicatedModel):
        friends = models.ManyToManyField("self")

        class Meta:
            app_label = "surface"

    router = ReplicatedRouter()
    for model in (Marked, Marked.friends.through):
        assert router.is_replicated(model)
        assert (router.db_for_read(model), router.db_for_write(model)) == ("other", "other")
    assert router.db_for_read(User) is None
    assert router.allow_relation(Marked(), Marked()) is True
    assert router.allow_relation(Marked(), User()) is False
    assert router.allow_relation(User(), Group()) is None
    assert router.allow_relation(SimpleLazyObject(User), Group()) is None  # as request.user is


@override_settings(RAFTLOG={"DATABASE": "other"})
@pytest.mark.parametrize(
    ("arguments", "in_other", "in_default"),
    [
        (("auth", "user"), False, None),
        (("auth", "deleted_since"), False, None),
        (("auth",), False, None),
        (("gone_app", "model"), False, None),
        (("raftlog", "appliedindex"), True, False),
    ],
)
def test_migrations_go_where_their_models_are(arguments, in_other, in_default):
    router = ReplicatedRouter()
    assert router.allow_migrate("other", *arguments) is in_other
    assert router.allow_migrate("default", *arguments) is in_default


@override_settings(RAFTLOG={"DATABASE": "other"})
def test_a_subclass_routes_whole_apps():
    class Router(ReplicatedRouter):
        app_labels = {"auth", "django_cache"}

    router, cache_entry = Router(), DatabaseCache("cache", {}).cache_model_class
    for model in (User, User.groups.through, cache_entry):
        assert router.db_for_write(model) == "other"
        assert ReplicatedRouter().db_for_write(model) is None
    for arguments in (("auth", "user"), ("auth", "deleted_since"), ("auth",), ("django_cache", "cacheentry")):
        assert [router.allow_migrate(alias, *arguments) for alias in ("other", "default")] == [True, False]
    assert router.allow_migrate("other", "contenttypes", "contenttype") is False


@isolate_apps("tests")
@override_settings(RAFTLOG={"DATABASE": "other"})
def test_a_proxy_follows_its_concrete_model():
    class Router(ReplicatedRouter):
        app_labels = {"auth"}

    class Team(Group):
        class Meta:
            app_label, proxy = "surface", True

    assert Router().db_for_read(Team) == Router().db_for_write(Team) == "other"
    assert ReplicatedRouter().db_for_write(Team) is None


@override_settings(RAFTLOG={"DATABASE": "other"})
def test_hints_say_where_a_data_migration_belongs():
    router = ReplicatedRouter()
    assert router.allow_migrate("other", "auth", replicated=True) is True
    assert router.allow_migrate("other", "auth", replicated=False) is False
    assert router.allow_migrate("other", "auth", model_name="user") is False


@isolate_apps("tests")
@override_settings(RAFTLOG={"DATABASE": "other"}, DATABASE_ROUTERS=["raftlog.routers.ReplicatedRouter"])
def test_relations_between_the_two_databases_are_reported(monkeypatch):
    class Inside(ReplicatedModel):
        class Meta:
            app_label = "surface"

    class Order(ReplicatedModel):
        buyer = models.ForeignKey(User, models.CASCADE)
        groups = models.ManyToManyField(Group)
        good = models.ForeignKey(Inside, models.CASCADE)

        class Meta:
            app_label = "surface"

    monkeypatch.setattr(checks.connections, "settings", {"default": {"ENGINE": ""}, "other": {"ENGINE": ""}})
    monkeypatch.setattr(checks.apps, "get_models", lambda **kwargs: [Inside, Order, User])
    [(code, message, _hint)] = find_crossing("other")
    assert code == "E018"
    assert message.startswith("surface.Order.buyer, surface.Order.groups: ")


@pytest.mark.processes
@pytest.mark.long("clusters")
def test_a_project_with_both_kinds_migrates_both_aliases(tmp_path):
    (tmp_path / "shop").mkdir()
    (tmp_path / "settings.py").write_text(SETTINGS)
    (tmp_path / "shop" / "__init__.py").write_text("")
    (tmp_path / "shop" / "models.py").write_text(MODELS)

    def manage(*arguments):
        environment = {
            "PATH": "/usr/bin:/bin",
            "PYTHONPATH": f"{tmp_path}:{ROOT}:{STARTUP}",
            "DJANGO_SETTINGS_MODULE": "settings",
        }
        command = [sys.executable, "-m", "django", *arguments]
        done = subprocess.run(
            command, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=120, check=False
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    manage("makemigrations", "shop")
    manage("migrate", "-v0")
    output = manage("shell", "-c", USE)
    assert "found True 1" in output
    assert "default ['auth_user', 'auth_user_groups', 'auth_user_user_permissions', 'shop_visit']" in output
    assert "replicated ['shop_item', 'shop_item_tags', 'shop_tag']" in output


DATA_MIGRATIONS = """
import importlib, pathlib, django
django.setup()
from django.core.management import call_command
from django.db import NotSupportedError
from shop import models

def migrate(*target):
    importlib.invalidate_caches()
    for alias in ("default", "replicated"):
        call_command("migrate", "shop", *target, database=alias, verbosity=0)
    print(models.Item.tags.through.objects.count(), models.Tag.objects.count(), models.Visit.objects.count())

def write(name, after, operations):
    pathlib.Path(models.__file__).with_name("migrations").joinpath(f"{name}.py").write_text(f'''
from django.db import migrations, models
from shop.steps import *
class Migration(migrations.Migration):
    dependencies = [("shop", "{after}")]
    operations = [{operations}]''')

call_command("makemigrations", "shop", verbosity=0)
write("0002_hinted", "0001_initial", '''
    migrations.CreateModel("Draft", [("id", models.AutoField(primary_key=True))]),
    migrations.RunPython(add_item, remove_tags, hints={"replicated": True}),
    migrations.RunPython(add_visit, migrations.RunPython.noop, hints={"model_name": "visit"}),
    migrations.RunPython(add_draft, migrations.RunPython.noop),
    migrations.DeleteModel("Draft")''')
migrate()
migrate("0001")
write("0003_unhinted", "0002_hinted", "migrations.RunPython(add_item)")
try:
    migrate()
except NotSupportedError as error:
    print(models.Tag.objects.count(), error)
"""
STEPS = """
def add_item(apps, editor):
    apps.get_model("shop", "Item").objects.create().tags.add(apps.get_model("shop", "Tag").objects.create())

def remove_tags(apps, editor):
    apps.get_model("shop", "Tag").objects.all().delete()

def add_visit(apps, editor):
    apps.get_model("shop", "Visit").objects.create(item_key=1)

def add_draft(apps, editor):
    assert apps.get_model("shop", "Draft").objects.create()._state.db == editor.connection.alias
"""


def test_a_data_migration_writes_once_to_the_database_of_each_model(tmp_path):
    (tmp_path / "shop").mkdir()
    for name, text in {"__init__": "", "models": MODELS, "steps": STEPS}.items():
        (tmp_path / f"shop/{name}.py").write_text(text)
    done = run_alone(tmp_path, DATA_MIGRATIONS, apps=[], settings=SETTINGS)
    assert done.returncode == 0, done.stderr
    forwards, backwards, refusal = done.stdout.splitlines()
    assert (forwards, backwards) == ("1 1 1", "0 0 1")
    assert refusal.startswith("0 A RunPython operation of shop.0003_unhinted runs for 'default', but writes to")
    assert "Give it hints={'replicated': True}" in refusal


MIGRATE_BOTH = """
import importlib, io, sys, django
django.setup()
from django.core.management import call_command
from django.db import connections

sys.stdin = io.StringIO("y\\n")  # if Django asks whether a model was renamed
call_command("makemigrations", "shop", verbosity=0, stdout=io.StringIO())
importlib.invalidate_caches()
for target in {targets}:
    for alias in ("default", "replicated"):
        call_command("migrate", "shop", *target, database=alias, verbosity=0)
    tables = [each.introspection.table_names() for each in connections.all()]
    print("|".join(" ".join(name[5:] for name in names if name.startswith("shop_")) for names in tables))
"""
CLASSES = {
    "account": "class Account(ReplicatedModel): pass",
    "coupon": "class Coupon(ReplicatedModel): code = models.TextField()",
    "voucher": "class Voucher(ReplicatedModel): code = models.TextField()",
    "card": "class Card(ReplicatedModel): account = models.ForeignKey(Account, models.CASCADE)",
    "visit": "class Visit(models.Model): pass",
}


@pytest.mark.long("integration")
@pytest.mark.parametrize(
    ("before", "after", "replayed"),
    [
        ("visit|account coupon", "visit|account", "coupon visit|account coupon"),
        ("visit|account card", "visit|account", "visit|account card"),
        ("visit|coupon", "visit|", "coupon visit|"),
        ("visit|coupon", "|coupon", "|coupon visit"),
        ("visit|coupon", "|", "coupon visit|coupon visit"),
        ("visit|coupon", "visit|voucher", "visit|coupon"),
    ],
    ids=["one", "related", "last replicated", "last local", "all", "renamed"],
)
def test_models_can_be_deleted_and_renamed(tmp_path, before, after, replayed):
    """Each text lists the tables of both databases. `replayed` is the first migration, run with the new models."""
    (tmp_path / "shop").mkdir()
    (tmp_path / "shop/__init__.py").touch()

    def release(tables, targets):
        classes = [CLASSES[name] for name in tables.replace("|", " ").split()]
        (tmp_path / "shop/models.py").write_text(MODELS.partition("class")[0] + "\n".join(classes))
        done = run_alone(tmp_path, MIGRATE_BOTH.format(targets=targets), apps=[], settings=SETTINGS)
        assert done.returncode == 0, done.stderr
        return done.stdout.splitlines()

    assert release(before, [[]]) == [before]
    assert release(after, [[], ["zero"], ["0001"], []]) == [after, "|", replayed, after]


DELETE_VISITS = """
from django.db import migrations

class Migration(migrations.Migration):
    dependencies = [("shop", "0001_initial")]
    operations = [migrations.RunPython(migrations.RunPython.noop, hints={hints}), migrations.DeleteModel("Visit")]
"""


@pytest.mark.long("integration")
def test_the_last_local_table_is_not_dropped_before_a_data_migration_that_may_read_it(tmp_path):
    (tmp_path / "shop").mkdir()
    (tmp_path / "shop/__init__.py").touch()

    def release(*names):
        classes = [CLASSES[name] for name in names]
        (tmp_path / "shop/models.py").write_text(MODELS.partition("class")[0] + "\n".join(classes))
        return run_alone(tmp_path, MIGRATE_BOTH.format(targets=[[]]), apps=[], settings=SETTINGS)

    assert release("visit", "account").stdout == "visit|account\n"
    migration = tmp_path / "shop/migrations/0002_delete.py"
    migration.write_text(DELETE_VISITS.format(hints={}))
    assert "shop.0002_delete would not run for 'default', which still has shop.visit" in release("account").stderr
    migration.write_text(DELETE_VISITS.format(hints={"replicated": True}))
    assert release("account").stdout == "|account\n"


READ_ALIAS = """
class ReadRouter:
    def db_for_read(self, model, **hints):
        return "replica"

DATABASES["replica"] = dict(DATABASES["default"])
DATABASE_ROUTERS = [ReadRouter()]
"""
ACQUIRE_IN_ONE_TRANSACTION = """
import django
django.setup()
from django.core.management import call_command
from django.db import transaction
from raftlog import CommandContext
from raftlog.contrib.locks import commands

call_command("migrate", "raftlog_locks", verbosity=0)
with transaction.atomic():
    for owner in ("ann", "bob"):
        print(commands.acquire(CommandContext(), name="x", owner=owner, ttl=60_000_000)["token"])
    for _ in range(2):
        commands.complete(CommandContext(), name="x", owner="ann", key="step")
"""


@pytest.mark.long("integration")
def test_locks_ignore_a_router_that_sends_reads_to_another_alias(tmp_path):
    """The leader runs the calls that arrive together in one transaction, which the other alias cannot see."""
    done = run_alone(tmp_path, ACQUIRE_IN_ONE_TRANSACTION, apps=["raftlog.contrib.locks"], settings=READ_ALIAS)
    assert done.returncode == 0, done.stderr
    assert [bool(int(token)) for token in done.stdout.split()] == [True, False]
