"""The recipes of docs/howto/command-middleware.md work as printed, with the real packages and a worker process."""

import contextlib
import os
import re
import subprocess
import sys

import pytest

from tests import services
from tests.architecture.source import ROOT
from tests.hosts import HostCluster
from tests.processes.media import Shell
from tests.processes.postgresql_databases import node_databases
from tests.waiting import wait_until

pytestmark = [pytest.mark.long("scenarios"), pytest.mark.timeout(600)]

PAGE = (ROOT / "docs/howto/command-middleware.md").read_text()
RECIPES = dict(re.findall(r"<!-- example: (\w+) -->\n```python\n(.*?)```", PAGE, re.DOTALL))
SETTINGS = """
from raftlog.testing.node_settings import *
INSTALLED_APPS += ["django.contrib.contenttypes", "shop"]
DATABASES = {{"default": {database}}}
RAFTLOG["COMMAND_MIDDLEWARE"] = {middleware}
"""
HEAD = """
import functools, raftlog
from django.db import connection, transaction
from shop.models import *
command = functools.partial(raftlog.command, time_limit=60)
"""


@contextlib.contextmanager
def site(directory, requirements, recipes, settings, files):
    """Start one host on PostgreSQL, and yield a function that evaluates an expression in the module `steps`."""
    library = directory / "lib"
    command = [sys.executable, "-m", "pip", "install", "-q", "--no-deps", "--no-compile", "--target", library]
    if subprocess.run([*command, *requirements.split()], check=False).returncode:
        services.missing(f"could not fetch {requirements}")
    with contextlib.ExitStack() as stack:
        server, prefix = stack.enter_context(node_databases())
        database = server | {"ENGINE": "raftlog.backends.postgresql", "NAME": f"{prefix}_a", "OPTIONS": {}}
        base = SETTINGS.format(database=database, middleware=[f"recipes.{name}.{name}" for name in recipes])
        files = files | {"project.py": base + settings} | {f"recipes/{name}.py": RECIPES[name] for name in recipes}
        for name, text in files.items():
            (library / name).parent.mkdir(exist_ok=True)
            (library / name).with_name("__init__.py").touch()
            (library / name).write_text(text)
        cluster = stack.enter_context(HostCluster(1, directory, settings_module="project"))
        host = cluster["a"]
        host.directory.mkdir()
        host.environment["PYTHONPATH"] += f"{os.pathsep}{library}"
        host.manage("makemigrations", *(name.partition("/")[0] for name in files if name.endswith("/models.py")))
        cluster.begin()
        shell = Shell(host, stack)
        assert shell("from steps import *") is None
        yield lambda expression: shell(f"result = {expression}")


# Tenants

TENANT_SETTINGS = """
INSTALLED_APPS = ["django_tenants", "customers", "raftlog.contrib.locks", *INSTALLED_APPS]
SHARED_APPS, TENANT_APPS = [app for app in INSTALLED_APPS if app != "shop"], ["shop"]
ORIGINAL_BACKEND = DATABASES["default"]["ENGINE"]
DATABASES["default"]["ENGINE"] = "django_tenants.postgresql_backend"
DATABASE_ROUTERS = ["django_tenants.routers.TenantSyncRouter"]
TENANT_MODEL, TENANT_DOMAIN_MODEL = "customers.Tenant", "customers.Domain"
"""
CUSTOMERS = """
from django_tenants.models import DomainMixin, TenantMixin
class Tenant(TenantMixin): pass
class Domain(DomainMixin): pass
"""
TENANT_COMMANDS = """
from customers.models import Tenant

@command
def add(text: str, hook: bool = False) -> str:
    Note.objects.create(text=text)
    if hook:
        transaction.on_commit(lambda: Note.objects.create(text="hook"))
    return Tenant.objects.get(pk=connection.tenant.pk).schema_name

@command(raises=[LookupError])
def switch(fails: bool) -> None:
    connection.set_schema("north", include_public=False)
    Note.objects.count()
    if fails:
        raise LookupError("refused")

@command
def dry_run() -> str:
    schema_name = add("dry run")
    transaction.set_rollback(True)
    return schema_name

@command
def schema() -> str:
    with connection.cursor() as cursor:
        cursor.execute("SELECT current_schema()")
        return cursor.fetchone()[0]
"""
TENANT_STEPS = """
from asgiref.sync import async_to_sync
from django_tenants.utils import schema_context
from shop.commands import *

for name in ("north", "south"):
    Tenant(schema_name=name).save(verbosity=0)
with schema_context("south"), connection.cursor() as cursor:
    cursor.execute(
        "CREATE FUNCTION look() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM FROM shop_note; RETURN NULL; END'"
    )
    cursor.execute(
        "CREATE CONSTRAINT TRIGGER look AFTER INSERT ON shop_note INITIALLY DEFERRED "
        "FOR EACH ROW EXECUTE FUNCTION look()"
    )

def within(schema_name, function, *arguments):
    with schema_context(schema_name):
        return function(*arguments)

def notes():
    return sorted(Note.objects.values_list("text", flat=True))

def schedule_for_both():
    with transaction.atomic():
        for name in ("north", "south"):
            within(name, add.using(schedule_key="k").schedule, f"later {name}")

def locked():
    with raftlog.lock("report"):
        return schema.propose()
"""


@pytest.mark.parametrize("limits_set_calls", [False, True])
def test_each_tenant_has_its_own_rows_and_keys(tmp_path, limits_set_calls):
    files = {
        "customers/models.py": CUSTOMERS,
        "shop/models.py": "from django.db import models\nclass Note(models.Model):\n    text = models.TextField()\n",
        "shop/commands.py": HEAD + TENANT_COMMANDS,
        "steps.py": TENANT_STEPS,
    }
    settings = f"{TENANT_SETTINGS}TENANT_LIMIT_SET_CALLS = {limits_set_calls}\n"
    with site(tmp_path, "django-tenants==4.0.1", ["Tenants"], settings, files) as run:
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
AUDIT_SETTINGS = """
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
trace.set_tracer_provider(TracerProvider())
INSTALLED_APPS += ["django.contrib.auth", "simple_history", "reversion", "auditlog", "pghistory", "pgtrigger"]
ROOT_URLCONF, ALLOWED_HOSTS = "shop.urls", ["*"]
MIDDLEWARE = [
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
    "raftlog.middleware.ActorMiddleware",
    "simple_history.middleware.HistoryRequestMiddleware",
    "auditlog.middleware.AuditlogMiddleware",
    "pghistory.middleware.HistoryMiddleware",
    "shop.urls.Revisions",
]
"""
AUDIT_MODELS = """
import pghistory, reversion
from auditlog.registry import auditlog
from django.db import models
from simple_history.models import HistoricalRecords

@pghistory.track()
@reversion.register()
class Item(models.Model):
    name = models.TextField()
    history = HistoricalRecords()
auditlog.register(Item)
"""
AUDIT_COMMANDS = """
import structlog
from auditlog.context import set_actor
from django.db.models.signals import pre_save
from opentelemetry import baggage, trace

@command(raises=[LookupError])
def add(name: str) -> None:
    Item.objects.create(name=name)
    if name == "refused":
        raise LookupError("refused")
    transaction.on_commit(lambda: Item.objects.create(name=f"hook of {name}"))

@command
def count_receivers() -> int:
    with set_actor(None):
        return len(pre_save.receivers)

def observed():
    trace_id = trace.get_current_span().get_span_context().trace_id
    return f"{trace_id} {baggage.get_baggage('plan')} {structlog.contextvars.get_contextvars()}"

@command
def observe() -> str:
    transaction.on_commit(lambda: Item.objects.create(name=observed()))
    return observed()
"""
URLS = """
from django.http import HttpResponse
from django.urls import path
from reversion.middleware import RevisionMiddleware
from shop.commands import *

class Revisions(RevisionMiddleware):
    atomic = False

def view(request, how):
    ways = {"atomic": transaction.atomic(add.function), "schedule": add.schedule}
    ways.get(how, add.propose)(how)
    return HttpResponse()

async def async_view(request):
    await add.apropose("apropose")
    return HttpResponse()

urlpatterns = [path("apropose", async_view), path("<how>", view)]
"""
AUDIT_STEPS = """
import contextvars
from auditlog.models import LogEntry
from django.contrib.auth.models import User
from django.test import Client
from opentelemetry.context import attach
from reversion.models import Version
from shop.commands import *

client = Client(headers={"x-correlation-id": "c1"})
client.force_login(User.objects.create(pk=7, username="ada"))

def recorded(name):
    item = Item.objects.get(name=name)
    return {
        "simple-history": [each.history_user_id for each in item.history.all()],
        "auditlog": [[each.actor_id, each.remote_addr] for each in LogEntry.objects.get_for_object(item)],
        "reversion": [each.revision.user_id for each in Version.objects.get_for_object(item)],
        "pghistory": [each.pgh_context and each.pgh_context.metadata["user"] for each in item.events.all()],
    }

def traced():
    attach(baggage.set_baggage("plan", "gold"))
    structlog.contextvars.bind_contextvars(request_id="r1")
    with trace.get_tracer("test").start_as_current_span("request"):
        return observed(), observe.propose()
"""
BY_USER = {"simple-history": [7], "auditlog": [[7, "127.0.0.1"]], "reversion": [7], "pghistory": [7]}
BY_NOBODY = {"simple-history": [None], "auditlog": [[None, None]], "reversion": [], "pghistory": [None]}


@pytest.fixture(scope="module")
def run(tmp_path_factory):
    files = {
        "shop/models.py": AUDIT_MODELS,
        "shop/commands.py": HEAD + AUDIT_COMMANDS,
        "shop/urls.py": URLS,
        "steps.py": AUDIT_STEPS,
    }
    recipes = [name for name in RECIPES if name != "Tenants"]
    with site(tmp_path_factory.mktemp("audited"), REQUIREMENTS, recipes, AUDIT_SETTINGS, files) as evaluate:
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
