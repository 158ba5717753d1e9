"""The single-host recipes of docs/howto/recipes.md work as the page shows them, on raftlog's ENGINE."""

import re
from pathlib import Path

import pytest

from tests.lone_process import run_alone

PAGE = Path(__file__).parents[2] / "docs/howto/recipes.md"

MODELS = """
from django.db import models
class Page(models.Model):
    views = models.IntegerField(default=0)
"""

PROGRAM = """
import django
django.setup()
from django.core.management import call_command
from django.db import transaction
from django.test import RequestFactory
from shop import views
from shop.commands import add_views
from shop.models import Page
call_command("migrate", run_syncdb=True, verbosity=0)

views.new_checkout, views.old_checkout = (lambda request: "new"), (lambda request: "old")
request = RequestFactory().post("/")
assert views.checkout(request) == "old"
call_command("waffle_switch", "new_checkout", "on", create=True, verbosity=0)
with transaction.atomic():
    assert views.checkout(request) == "new"

page = Page.objects.create()
views.show(request, page.pk)
assert add_views.propose(page_id=page.pk, count=5) == 6
print("both work")
"""


def examples(name):
    found = re.findall(rf"<!-- example: {name} -->\n```python\n(.*?)```", PAGE.read_text(), re.DOTALL)
    assert found
    return "\n".join(found)


@pytest.mark.processes
@pytest.mark.long("clusters")
def test_flags_and_counters_work_as_the_page_shows_them(tmp_path):
    shop = tmp_path / "shop"
    shop.mkdir()
    for name, text in (("models", MODELS), ("views", examples("views")), ("commands", examples("commands"))):
        (shop / f"{name}.py").write_text(text)
    done = run_alone(tmp_path, PROGRAM, apps=["shop"], settings=examples("settings"))
    assert done.stdout.endswith("both work\n"), done.stderr
