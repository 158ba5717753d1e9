"""A package's transactions on `default` are named before its models move, and by the error afterwards."""

import json

import pytest

from raftlog.contrib.beside_default.moving.plain_atomic import scan_package
from tests.contrib.beside_default.moving.project import stock_project

USUAL = "from django.db import DEFAULT_DB_ALIAS, connection, router, transaction\n"
COMPAT = "from django.db import transaction as tx\nfrom django.db.transaction import atomic\ncommit = tx.atomic\n"
PACKAGE = """\
from django.db import models, transaction
from django.utils.decorators import method_decorator

class Device(models.Model):
    @method_decorator(transaction.atomic)
    def in_method(self):
        self.save()

def in_block():
    with transaction.atomic():
        Device.objects.create()

@transaction.atomic
def in_decorator():
    Device.objects.create()

def without_block():
    Device.objects.create()
"""
ADVICE = """
from devices import models as package
from django.db import transaction
from raftlog.exceptions import InsideTransaction

def advice(function):
    try:
        function()
    except InsideTransaction as error:
        return str(error)

for function in (package.in_block, package.in_decorator, package.Device().in_method):
    text = advice(function)
    assert "package devices" in text and "whole database" in text and "Put it in" not in text, text
text = advice(transaction.atomic(lambda: package.without_block()))
assert "Put it in atomic(using='replicated')" in text and "whole database" not in text, text
"""


def named_lines(directory, source, name="views.py"):
    root = directory / "package"
    (root / name).parent.mkdir(parents=True)
    for path, text in {"__init__.py": "", "compat.py": COMPAT, "broken.py": "print 1", name: source}.items():
        (root / path).write_text(text)
    return [place.removeprefix(f"{root}/") for place in scan_package(root)]


@pytest.mark.parametrize(
    "source",
    [
        USUAL + "with transaction.atomic(): pass",
        USUAL + "with open(name), transaction.atomic(savepoint=False): pass",
        USUAL + "with transaction.atomic(None): pass",
        USUAL + "with transaction.atomic(using='default', durable=True): pass",
        USUAL + "with transaction.atomic(using=DEFAULT_DB_ALIAS): pass",
        USUAL + "with transaction.atomic(connection.alias): pass",
        USUAL + "@transaction.atomic\ndef view(): pass",
        USUAL + "@transaction.atomic()\ndef view(): pass",
        USUAL + "@method_decorator(transaction.atomic, name='post')\nclass View: pass",
        USUAL + "view = transaction.atomic(view)\ndef view(): pass",
        USUAL + "transaction.atomic(form.save)()",
        USUAL + "stack.enter_context(transaction.atomic())",
        "from django.db import transaction as tx\nwith tx.atomic(): pass",
        "from django.db.transaction import atomic\nwith atomic(): pass",
        "from django.db.transaction import atomic as block\nwith block(): pass",
        "from django.db.transaction import *\nwith atomic(): pass",
        "import django.db.transaction\nwith django.db.transaction.atomic(): pass",
        "import django.db.transaction as tx\nwith tx.atomic(): pass",
        "from django import db\nwith db.transaction.atomic(): pass",
        "from .compat import atomic\nwith atomic(): pass",
        "from package.compat import commit\nwith commit(): pass",
        "from . import compat\nwith compat.tx.atomic(): pass",
        "def view():\n    from django.db import transaction; transaction.atomic()",
    ],
)
def test_each_spelling_is_named_with_its_line(tmp_path, source):
    assert named_lines(tmp_path, source) == ["views.py:2"]


@pytest.mark.parametrize(
    "source",
    [
        USUAL + "with transaction.atomic(using=router.db_for_write(Device)): pass",
        USUAL + "with transaction.atomic(self.db): pass",
        USUAL + "with transaction.atomic('logs'): pass",
        USUAL + "'''with transaction.atomic():'''  # transaction.atomic()",
        "from .compat import commit\nwith commit(using=alias): pass",
        "from files import atomic\nwith atomic(): pass",
        "first = second\nsecond = first.atomic\nsecond()",
    ],
)
def test_other_aliases_and_namesakes_are_not_named(tmp_path, source):
    assert named_lines(tmp_path, source) == []


@pytest.mark.parametrize("name", ["tests/test_views.py", "migrations/0001_initial.py", "unused/apps.py"])
def test_code_that_the_site_does_not_run_is_not_named(tmp_path, name):
    assert named_lines(tmp_path, USUAL + "transaction.atomic()", name) == []


@pytest.mark.processes
@pytest.mark.long("integration")
def test_the_dry_run_the_move_and_the_error_advise_the_whole_database(tmp_path):
    with stock_project(tmp_path) as project:
        project.define("")
        for name, text in {"__init__": "", "migrations/__init__": "", "models": PACKAGE}.items():
            project.write(f"site-packages/devices/{name}.py", text)
        project.environment["PYTHONPATH"] += f":{tmp_path}/site-packages"
        project.append("project_settings.py", "INSTALLED_APPS += ['devices']\n")
        project.run("call_command('makemigrations'); call_command('migrate')")
        project.add_raftlog("devices")

        tried = project.manage("raft", "move", "--dry-run")
        [warning] = json.loads(project.manage("raft", "move", "--dry-run", "--json").splitlines()[-1])["warnings"]
        project.manage("migrate")
        moved = project.manage("raft", "move", "--noinput")

        assert "Nothing prevents" not in tried
        for text in (tried, warning, moved):
            assert all(f"devices/models.py:{line}\n" in text for line in (5, 10, 13)), text
            assert "replicate the whole database" in text
        project.run(ADVICE)
