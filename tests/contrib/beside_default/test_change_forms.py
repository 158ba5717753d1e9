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
from shop.models import Shelf, Visit

admin.site.register(Shelf)
admin.site.register(Visit, list_display=["id", "note"], list_editable=["note"])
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


@pytest.mark.parametrize("is_atomic", [False, True], ids=["plain", "ATOMIC_REQUESTS"])
def test_each_form_of_a_local_model_may_write_a_replicated_row(tmp_path, is_atomic):
    program = f"""
from django.db.models.signals import post_delete

def on_change(instance, **kwargs):
    Book.objects.create()
    if instance.note == "fails":
        raise KeyError

shelf = Shelf.objects.create()
Visit.objects.bulk_create([Visit(pk=1, shelf=shelf), Visit(pk=2, shelf=shelf, note="fails")])
post_save.connect(on_change, Visit), post_delete.connect(on_change, Visit)
connections.settings["default"]["ATOMIC_REQUESTS"] = {is_atomic}

def forms(pk, note):
    yield "add/", {{"shelf": shelf.pk, "note": note}}
    yield "1/change/", {{"shelf": shelf.pk, "note": note}}
    yield "", {{"form-TOTAL_FORMS": 1, "form-INITIAL_FORMS": 1, "form-0-id": 1, "form-0-note": note[:5], "_save": ""}}
    yield f"{{pk}}/delete/", {{"post": "yes"}}

for path, data in forms(2, "fails"):
    with pytest.raises(KeyError):
        client.post("/shop/visit/" + path, data)
assert counts() == [1, 0, 2]
for path, data in forms(1, "is saved"):
    assert client.post("/shop/visit/" + path, data).status_code == 302
assert counts() == [1, 4, 2]
"""
    run(tmp_path, program)


def test_deleting_the_selected_local_objects_may_write_a_replicated_row(tmp_path):
    program = """
from django.db.models.signals import post_delete

def on_delete(instance, **kwargs):
    Book.objects.create()
    if instance.note == "fails":
        raise KeyError

def delete(*keys):
    return client.post("/shop/visit/", {"action": "delete_selected", "_selected_action": keys, "post": "yes"})

shelf = Shelf.objects.create()
Visit.objects.bulk_create(Visit(pk=pk, shelf=shelf, note=note) for pk, note in enumerate(["fails", "", ""], 1))
post_delete.connect(on_delete, Visit)
with pytest.raises(KeyError):
    delete(1, 2, 3)
assert counts() == [1, 0, 3]
assert delete(2, 3).status_code == 302
assert counts() == [1, 2, 1]
"""
    run(tmp_path, program)


def test_the_removal_of_an_expired_cache_key_need_not_be_rolled_back(tmp_path):
    program = """
from django.core.cache.backends.db import DatabaseCache
from django.db import router
from raftlog.contrib.beside_default.django_internals.atomic_blocks import request_block

router.routers[0].app_labels = {"django_cache"}
manage("createcachetable", "cached", "--database", "replicated")
cache = DatabaseCache("cached", {})
cache.set("percent", 20, -5)
with request_block("default"), request_block("replicated"):
    with pytest.raises(KeyError), transaction.atomic():
        raise KeyError(cache.get("percent"))
    Book.objects.create()
assert counts() == [0, 1, 0]
"""
    run(tmp_path, program)
