"""Audit packages do in a command what docs/howto/recipes.md says, if only some models are replicated."""

import re
import subprocess
import sys

import pytest

from tests import services
from tests.architecture.source import ROOT
from tests.lone_process import BESIDE_DEFAULT, run_alone

pytestmark = pytest.mark.long("scenarios")

PAGE = (ROOT / "docs/howto/recipes.md").read_text()
RECIPES = dict(re.findall(r"<!-- example: (\w+) -->\n```python\n(.*?)```", PAGE, re.DOTALL))
MODELS = """
from django.db import models
from raftlog.models import ReplicatedModel
{imports}

class Prefix(ReplicatedModel):
    cidr = models.TextField()
    {field}

{registration}
"""
COMMANDS = """
from raftlog import command
from shop.models import Prefix

@command
def carve(cidr: str) -> None:
    Prefix.objects.create(cidr=cidr)
"""
SET_UP = """
import django
django.setup()
from django.contrib.auth.models import User
from django.core.management import call_command
from shop.commands import carve
from shop.models import Prefix
call_command("check")
for alias in ("default", "replicated"):
    call_command("migrate", database=alias, run_syncdb=True, verbosity=0)
"""
WITH_A_USER = """
from types import SimpleNamespace
from simple_history.models import HistoricalRecords
HistoricalRecords.context.request = SimpleNamespace(user=User.objects.create(username="ada"))
carve.propose("10.0.0.0/8")
print(Prefix.history.get().history_user)
"""
IN_A_TRANSACTION = """
from auditlog.models import LogEntry
with django.db.transaction.atomic(using="replicated"):
    Prefix.objects.create(cidr="10.0.0.0/8")
print(LogEntry.objects.count())
carve.propose("10.0.0.0/16")
"""


def run(directory, requirements, app, recipe, program, *, imports, field="", registration=""):
    command = [sys.executable, "-m", "pip", "install", "-q", "--no-deps", "--target", directory]
    if subprocess.run([*command, *requirements.split()], check=False).returncode:
        services.missing(f"could not fetch {requirements}")
    (directory / "shop").mkdir()
    (directory / "shop/__init__.py").touch()
    (directory / "shop/models.py").write_text(MODELS.format(imports=imports, field=field, registration=registration))
    (directory / "shop/commands.py").write_text(COMMANDS)
    (directory / "recipe.py").write_text(RECIPES[recipe])
    settings = (
        f"{BESIDE_DEFAULT}DATABASES['default']['NAME'] = {str(directory / 'local.sqlite3')!r}\n"
        f"RAFTLOG['COMMAND_MIDDLEWARE'] = ['recipe.{recipe}']\n"
    )
    return run_alone(directory, SET_UP + program, apps=[app, "shop"], settings=settings)


def test_simple_history_records_a_command_and_its_user(tmp_path):
    field = "history = " + re.search(r"`(HistoricalRecords\(bases=.*?)`", PAGE)[1]
    imports = "from simple_history.models import HistoricalRecords"
    requirements = "django-simple-history==3.13.0"
    done = run(tmp_path, requirements, "simple_history", "SimpleHistory", WITH_A_USER, imports=imports, field=field)
    assert done.stdout.endswith("ada\n"), done.stderr


def test_auditlog_works_in_a_transaction_which_the_error_of_a_command_advises(tmp_path):
    requirements = "django-auditlog==3.4.3 python-dateutil six"
    lines = {"imports": "from auditlog.registry import auditlog", "registration": "auditlog.register(Prefix)"}
    done = run(tmp_path, requirements, "auditlog", "Auditlog", IN_A_TRANSACTION, **lines)
    assert done.stdout.endswith("1\n"), done.stderr
    assert "in a transaction instead of a command" in done.stderr
