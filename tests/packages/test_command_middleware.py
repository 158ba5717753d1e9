"""The recipes for command middleware in docs/howto work as printed, with the real packages and a worker process."""

import contextlib
import os
import re
import shutil
import subprocess
import sys

import pytest

from tests import services
from tests.architecture.source import ROOT
from tests.hosts import HostCluster
from tests.processes.postgresql_databases import node_databases
from tests.processes.shell import Shell
from tests.waiting import wait_until

pytestmark = [pytest.mark.long("scenarios"), pytest.mark.timeout(600)]

PAGES = "".join((ROOT / f"docs/howto/{name}.md").read_text() for name in ("command-middleware", "recipes"))
RECIPES = dict(re.findall(r"<!-- example: ([A-Z]\w+) -->\n```python\n(.*?)```", PAGES, re.DOTALL))
SITES = ROOT / "tests/packages/middleware_sites"
BASE_SETTINGS = """
from raftlog.testing.node_settings import *
INSTALLED_APPS += ["django.contrib.contenttypes", "shop"]
DATABASES = {{"default": {database}}}
RAFTLOG["COMMAND_MIDDLEWARE"] = {middleware}
"""


@contextlib.contextmanager
def site(directory, name, requirements, recipes, settings=""):
    """Start one host of a site on PostgreSQL, and yield a function that evaluates an expression in its `steps`."""
    library = directory / "lib"
    command = [sys.executable, "-m", "pip", "install", "-q", "--no-deps", "--no-compile", "--target", library]
    if subprocess.run([*command, *requirements.split()], check=False).returncode:
        services.missing(f"could not fetch {requirements}")
    with contextlib.ExitStack() as stack:
        server, prefix = stack.enter_context(node_databases())
        database = server | {"ENGINE": "raftlog.backends.postgresql", "NAME": f"{prefix}_a", "OPTIONS": {}}
        base = BASE_SETTINGS.format(database=database, middleware=[f"recipes.{each}.{each}" for each in recipes])
        shutil.copytree(SITES / name, library, ignore=shutil.ignore_patterns("__pycache__"), dirs_exist_ok=True)
        (library / "base_settings.py").write_text(base + settings)
        (library / "recipes").mkdir()
        for recipe in recipes:
            (library / f"recipes/{recipe}.py").write_text(RECIPES[recipe])
        apps = sorted(path.parent.name for path in (SITES / name).glob("*/models.py"))
        for package in ["recipes", *apps]:
            (library / package / "__init__.py").touch()
        cluster = stack.enter_context(HostCluster(1, directory, settings_module="project"))
        host = cluster["a"]
        host.directory.mkdir()
        host.environment["PYTHONPATH"] += f"{os.pathsep}{library}"
        host.manage("makemigrations", *apps)
        cluster.begin()
        shell = Shell(host, stack)
        assert shell("from steps import *") is None
        yield lambda expression: shell(f"result = {expression}")


# Tenants


@pytest.mark.parametrize("limits_set_calls", [False, True])
def test_each_tenant_has_its_own_rows_and_keys(tmp_path, limits_set_calls):
    settings = f"TENANT_LIMIT_SET_CALLS = {limits_set_calls}\n"
    with site(tmp_path, "tenants", "django-tenants==4.0.1", ["Tenants"], settings) as run:
        for name in ("north", "south", "north"):
            assert run(f"within({name!r}, add.using(idempotency_key='k').propose, 'keyed')") == name
        assert run("switch.using(idempotency_key='k').propose(False)") is None
        assert run("schema.propose()") == "public"
        assert run("switch.propose(True)") == "LookupError: refused"
        assert run("within('south', locked)") == "south"
        assert run("within('south', async_to_sync(add.apropose), 'async', True)") == "south"
        assert run("within('south', dry_run.propose)") == "south"
        assert "DoesNotExist" in run("within('deleted', schema.propose)")
        assert run("schedule_for_both()") is None
        expected = [["keyed", "later north"], ["async", "hook", "keyed", "later south"]]
        wait_until(lambda: run("within('north', notes), within('south', notes)") == expected)


# Audit packages, traces and logs

REQUIREMENTS = """
django-simple-history==3.13.0 django-auditlog==3.4.3 django-reversion==6.6.0 django-pghistory==3.9.2 django-pgtrigger
python-dateutil six structlog opentelemetry-api opentelemetry-sdk opentelemetry-semantic-conventions
importlib-metadata zipp
"""
BY_USER = {"simple-history": [7], "auditlog": [[7, "127.0.0.1"]], "reversion": [7], "pghistory": [7]}
BY_NOBODY = {"simple-history": [None], "auditlog": [[None, None]], "reversion": [], "pghistory": [None]}


@pytest.fixture(scope="module")
def run(tmp_path_factory):
    recipes = [name for name in RECIPES if name != "Tenants"]
    with site(tmp_path_factory.mktemp("audited"), "audited", REQUIREMENTS, recipes) as evaluate:
        yield evaluate


@pytest.mark.parametrize("how", ["atomic", "propose", "apropose", "schedule"])
def test_audit_packages_record_the_user_as_they_do_in_atomic(run, how):
    assert run(f"client.post('/{how}').status_code") == 200
    wait_until(lambda: run(f"recorded('hook of {how}')") == BY_USER)
    assert run(f"recorded({how!r})") == BY_USER
    assert run(f"LogEntry.objects.get_for_object(Item.objects.get(name={how!r})).get().cid") == "c1"


def test_the_user_of_a_refused_call_does_not_reach_the_next_call(run):
    assert run("client.post('/refused')") == "LookupError: refused"
    assert run("add.propose('script')") is None
    assert run("recorded('script')") == BY_NOBODY
    assert run("Item.history.filter(name='refused').count()") == 0


def test_no_signal_receiver_is_left_behind(run):
    first, *_, last = run("[count_receivers.propose() for _ in range(5)]")
    assert last <= first  # the hook of an earlier call may have ended meanwhile


def test_the_trace_and_the_variables_of_structlog_continue_in_the_call_and_its_hooks(run):
    in_caller, in_call = run("contextvars.copy_context().run(traced)")
    assert in_call == in_caller
    wait_until(lambda: run(f"Item.objects.filter(name={in_caller!r}).count()") == 1)
    trace_id, rest = run("observe.propose()").split(" ", 1)
    assert (trace_id in in_caller, rest) == (False, "None {}")
