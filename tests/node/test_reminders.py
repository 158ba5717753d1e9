"""An unapplied migration of the replicated database is named, and so is the missing dependency of a data migration."""

import pytest

from tests.lone_process import run_alone

pytestmark = pytest.mark.slow

BESIDE = """
default = {"ENGINE": "django.db.backends.sqlite3", "NAME": DATABASES["default"]["NAME"] + "-default"}
DATABASES = {"default": default, "replicated": DATABASES["default"]}
DATABASE_ROUTERS = ["raftlog.routers.ReplicatedRouter"]
RAFTLOG["DATABASE"] = "replicated"
"""
MIGRATION = """
from django.db import migrations

def schedule(apps, editor):
    from demo_site.bank.commands import open_account
    open_account.schedule(name="ada")

class Migration(migrations.Migration):
    dependencies = {dependencies}
    operations = [migrations.RunPython(schedule)]
"""
PLACES = """
import contextlib, io, django
from django.core.management import call_command
django.setup()
from raftlog.node import reminders

def printed(function, *arguments):
    with contextlib.redirect_stdout(io.StringIO()) as output, contextlib.suppress(SystemExit):
        function(*arguments)
    return " ".join(output.getvalue().split())

call_command("migrate", database="default", verbosity=0)
for _ in range(2):
    outputs = [printed(call_command, *each.split()) for each in ("raft status", "raft check-host")]
    outputs.append(printed(reminders.before_serving))
    print(["raftlog.0001_initial" in each and "migrate --database=replicated" in each for each in outputs])
    call_command("migrate", database="replicated", verbosity=0)
"""


def test_each_place_names_the_migrations_and_the_command_until_it_has_run(tmp_path):
    done = run_alone(tmp_path, PLACES, apps=[], settings=BESIDE)
    assert done.stdout.splitlines() == [str([True] * 3), str([False] * 3)], done.stderr


@pytest.mark.parametrize("dependencies", [[], [("raftlog", "0001_initial")]])
def test_a_data_migration_that_schedules_a_call_works_or_names_its_dependency(tmp_path, dependencies):
    (tmp_path / "limits/migrations").mkdir(parents=True)
    for package in ("limits", "limits/migrations"):
        (tmp_path / package / "__init__.py").touch()
    (tmp_path / "limits/migrations/0001_initial.py").write_text(MIGRATION.format(dependencies=dependencies))
    program = "from django.core.management import execute_from_command_line as run; run(['manage.py', 'migrate'])"
    done = run_alone(tmp_path, program, apps=["demo_site.bank", "limits"])
    if dependencies:
        assert done.returncode == 0, done.stderr
    else:
        assert 'Add ("raftlog", "0001_initial") to its dependencies' in done.stderr.splitlines()[-1]


BECOMES_REPLICATED = """
import contextlib, io, django
from django.core.management import call_command
django.setup()
from django.contrib.sessions.models import Session
from django.utils import timezone
from raftlog.routers import ReplicatedRouter

def migrate():
    with contextlib.redirect_stdout(io.StringIO()) as output:
        call_command("migrate")
    print(output.getvalue().count("no longer read: sessions.Session."))

migrate()
ReplicatedRouter.app_labels = ["sessions"]
migrate()
for alias in ("default", "replicated"):
    Session.objects.using(alias).create(pk=alias, expire_date=timezone.now())
    migrate()
"""


def test_migrate_names_a_replicated_model_whose_rows_are_still_in_default(tmp_path):
    done = run_alone(tmp_path, BECOMES_REPLICATED, apps=["django.contrib.sessions"], settings=BESIDE)
    assert done.stdout.split() == ["0", "0", "1", "1"], done.stderr
