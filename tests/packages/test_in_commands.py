"""Packages that affect the ORM, in a group of calls of which some are refused (docs/reference/packages.md)."""

import subprocess
import sys

import pytest

from tests import services
from tests.differential.commands.programs import generate, make_round
from tests.differential.commands.run import ENGINES, Project, compare
from tests.packages.packages import PACKAGES

pytestmark = [pytest.mark.long("scenarios"), pytest.mark.timeout(900)]

SETTINGS = """
from tests.differential.commands.settings import *
INSTALLED_APPS += ["django.contrib.contenttypes", *{apps!r}]
CACHES = {{"default": {{"BACKEND": "django.core.cache.backends.filebased.FileBasedCache", "LOCATION": JOURNAL + "-"}}}}
"""
# Apps like those in projects/, for the packages that cache rows or receive the signals of every model.
SOURCES = {
    "django-constance": """
def use():
    from constance import config
    config.ANSWER += 1
    return config.ANSWER
""",
    "django-easy-audit": """
from django.db import models

class Note(models.Model):
    pass

def use():
    Note.objects.create().save()
""",
    "django-waffle": """
import waffle
from waffle.models import Switch

def use():
    return [Switch.objects.get_or_create(name="sale", active=True)[1], waffle.switch_is_active("sale")]
""",
}


def make_project(directory, requirements, apps, settings, sources):
    """Install the packages and an app for each of `sources`, and write the settings module `project`."""
    command = [sys.executable, "-m", "pip", "install", "-q", "--no-deps", "--target", directory, *requirements]
    if subprocess.run(command, check=False).returncode:
        services.missing(f"could not fetch {requirements}")
    for app, source in sources.items():
        (directory / app).mkdir()
        (directory / app / "__init__.py").touch()
        (directory / app / "models.py").write_text(source)
    (directory / "project.py").write_text(SETTINGS.format(apps=[*apps, *sources]) + settings)


def assert_like_stock(engine, directory, requirements, apps, settings, sources=None):
    """Call the use() of each app of `sources`, and generated functions."""
    sources = sources or {}
    make_project(directory, requirements, apps, settings, sources)
    functions = {app: [["use", app]] for app in sources} | {"orm": [["save", 5], ["read"], ["sell"], ["count"]]}
    rounds = [
        make_round(name, together=[(1, [*steps, ["refuse"]]), (1, steps), (1, [*steps, ["refuse"]]), (1, [["read"]])])
        for name, steps in functions.items()
    ]
    rounds += [each for each in generate(0, engine) if not each["transaction"]]
    differences, ours = compare(Project(engine, directory, 1, "project", list(sources)), rounds)
    assert not differences, "\n".join(differences)
    # Equal results would prove nothing if a function failed on both sides, or ran in a group of its own.
    assert [name for name in functions if not isinstance(ours.found[f"{name}, call 1"], list)] == []
    groups = ours.transactions
    separate = {name for name in functions if groups[f"{name}, call 0"] != groups[f"{name}, call 1"]}
    if engine == "postgresql" and "django_tenants" in settings:
        separate.discard("orm")  # a call that changes a setting, here search_path, ends its group
    assert separate <= {"with_django_pghistory"}  # likewise


@pytest.mark.parametrize("engine", ENGINES)
def test_packages_that_extend_models(engine, tmp_path):
    requirements, sources = ["python-dateutil", "six", "django-pgtrigger"], {}
    apps = ["django.contrib.auth", "django.contrib.sessions"]
    settings = "DJANGO_EASY_AUDIT_REGISTERED_CLASSES = ['with_django_easy_audit.Note']\n"
    settings += "CONSTANCE_BACKEND = 'constance.backends.database.DatabaseBackend'\n"
    for package in PACKAGES:
        source = package.project.read_text() if package.project.exists() else SOURCES.get(package.name)
        if source and (engine == "postgresql" or not package.not_sqlite):
            app = f"with_{package.project.stem}"
            sources[app] = source.replace("project_app", app)
            requirements.append(package.requirement)
            apps += package.apps
            settings += f"globals().update({package.settings!r})\n"
    assert_like_stock(engine, tmp_path, requirements, apps, settings, sources)


TREES = """
from django.db import IntegrityError, models
from treebeard.mp_tree import MP_Node
from treebeard.ns_tree import NS_Node

from raftlog.models import ReplicatedModel

class Folder(MP_Node, ReplicatedModel):
    name = models.CharField(max_length=50, unique=True)

class Chapter(NS_Node, ReplicatedModel):
    name = models.CharField(max_length=50, unique=True)

def build():
    duplicates = []
    for model in (Folder, Chapter):
        model.objects.add_root({"name": "root"})
        for parent, name in [("root", "a"), ("root", "b"), ("a", "b"), ("root", "a"), ("b", "c")]:
            try:
                model.objects.add_child(model.objects.get(name=parent), {"name": name})
            except IntegrityError:  # treebeard's own atomic() undoes what it has changed in the other nodes
                duplicates.append(name)
    return duplicates

def rows():
    folders = Folder.objects.values_list("name", "path", "numchild")
    chapters = Chapter.objects.values_list("name", "lft", "rgt")
    return [list(row) for row in [*folders, *chapters]]
"""


@pytest.mark.parametrize("is_beside_default", [False, True], ids=["whole database", "beside default"])
@pytest.mark.parametrize("engine", ENGINES)
def test_a_tree_is_intact_after_a_caught_duplicate(engine, is_beside_default, tmp_path):
    """treebeard's methods have `@transaction.atomic` without an alias."""
    (treebeard,) = (package for package in PACKAGES if package.name == "django-treebeard")
    settings = "INSTALLED_APPS.remove('django.contrib.contenttypes')"  # its rows would stay in `default`
    make_project(tmp_path, [treebeard.requirement], treebeard.apps, settings, {"trees": TREES})
    calls = [(1, [["use", "trees", "build"]]), (1, [["use", "trees", "rows"]])]
    project = Project(engine, tmp_path, 1, "project", ["trees"], is_beside_default)
    differences, ours = compare(project, [make_round("tree", alone=calls)])
    assert not differences, "\n".join(differences)
    folders = [["root", "0001", 2], ["a", "00010001", 0], ["b", "00010002", 1], ["c", "000100020001", 0]]
    chapters = [["root", 1, 8], ["a", 2, 3], ["b", 4, 7], ["c", 5, 6]]
    assert ours.found["tree, single call 0"] == [["use", ["b", "a", "b", "a"]]]
    assert ours.found["tree, single call 1"] == [["use", folders + chapters]]


@pytest.mark.parametrize("engine", ENGINES)
def test_a_query_cache(engine, tmp_path):
    assert_like_stock(engine, tmp_path, ["django-cachalot==2.9.1"], ["cachalot"], "CACHALOT_DATABASES = ['default']")


PROMETHEUS = """
RAFTLOG_WRAPPED_ENGINE = "django_prometheus.db.backends.postgresql"
DATABASES["default"]["ENGINE"] = "raftlog.backends.postgresql.wrapped" if IS_REPLICATED else RAFTLOG_WRAPPED_ENGINE
"""
POSTGRES_EXTRA = """
POSTGRES_EXTRA_DB_BACKEND_BASE = DATABASES["default"]["ENGINE"]
DATABASES["default"]["ENGINE"] = "psqlextra.backend"
"""
TENANTS = """
SILENCED_SYSTEM_CHECKS += ["raftlog.E027"]  # only the public schema is used
ORIGINAL_BACKEND = DATABASES["default"]["ENGINE"]
DATABASES["default"]["ENGINE"] = "django_tenants.postgresql_backend"
DATABASE_ROUTERS = ["django_tenants.routers.TenantSyncRouter"]
SHARED_APPS, TENANT_APPS, TENANT_MODEL = INSTALLED_APPS, ["django.contrib.contenttypes"], "boxoffice.Event"
"""


@pytest.mark.parametrize(
    ("requirements", "apps", "settings"),
    [
        ("django-prometheus==2.5.0 prometheus-client", [], PROMETHEUS),
        ("django-postgres-extra==3.0.1 python-dateutil six", ["psqlextra"], POSTGRES_EXTRA),
        ("django-tenants==4.0.1", [], TENANTS),
    ],
    ids=["prometheus", "postgres-extra", "tenants"],
)
def test_a_backend_on_postgresql(requirements, apps, settings, tmp_path):
    assert_like_stock("postgresql", tmp_path, requirements.split(), apps, settings)
