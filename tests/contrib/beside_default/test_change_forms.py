"""The admin's form of a replicated model may have a transaction on `default` around its own."""

import pytest

from tests.contrib.beside_default.two_databases import ADMIN_SETTINGS, Project

pytestmark = pytest.mark.slow

MODELS = """
class Shelf(ReplicatedModel):
    pass

class Book(ReplicatedModel):
    pass

class Visit(models.Model):
    shelf = models.ForeignKey(Shelf, **LOOSE)
    note = models.CharField(max_length=20)
"""
URLS = """
from django.contrib import admin
from django.urls import path
from shop.models import Shelf

admin.site.register(Shelf)
urlpatterns = [path("", admin.site.urls)]
"""
PRELUDE = """
from django.contrib import admin
from django.db.models.signals import post_save
from django.test import Client

manage("makemigrations", "shop")
manage("migrate")
client = Client()
client.force_login(User.objects.create_superuser("ann"))

def add_shelf():
    data = {"visit_set-TOTAL_FORMS": 1, "visit_set-INITIAL_FORMS": 0, "visit_set-0-note": "first"}
    assert client.post("/shop/shelf/add/", data).status_code == 302

def counts():
    return [model.objects.count() for model in (Shelf, Book, Visit)]
"""


def run(directory, program):
    project = Project(directory)
    project.write("urls", URLS)
    project.run(MODELS, PRELUDE + program, ADMIN_SETTINGS)


@pytest.mark.long("scenarios")
def test_a_hook_of_the_replicated_commit_may_write(tmp_path):
    program = """
class Visits(admin.TabularInline):
    model = Visit

def on_save(using, **kwargs):
    transaction.on_commit(Book.objects.create, using=using)

post_save.connect(on_save, Shelf)
client.get("/")
for is_atomic in (False, True):
    connections.settings["default"]["ATOMIC_REQUESTS"] = is_atomic
    for inlines in ([], [Visits]):
        admin.site.get_model_admin(Shelf).inlines = inlines
        add_shelf()
assert counts() == [4, 4, 2]
"""
    run(tmp_path, program)


@pytest.mark.long("scenarios")
@pytest.mark.parametrize("write", ["create", "get_or_create"])
def test_a_receivers_local_row_commits_with_the_form_and_before_its_hook(tmp_path, write):
    program = f"""
from unittest import mock

def on_save(instance, **kwargs):
    transaction.on_commit(lambda: seen.append([each.in_atomic_block for each in connections.all()]))
    Visit.objects.{write}(shelf=instance)

seen = []
post_save.connect(on_save, Shelf)
with mock.patch.object(admin.ModelAdmin, "response_add", side_effect=KeyError), pytest.raises(KeyError):
    add_shelf()
assert (counts(), seen) == ([0, 0, 0], [])
add_shelf()
assert (counts(), seen) == ([1, 0, 1], [[False, False]])
"""
    run(tmp_path, program)
