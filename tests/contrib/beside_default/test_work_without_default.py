"""Work on replicated models does not connect to `default`, whose file here is in a directory that does not exist."""

import pytest

from tests.contrib.beside_default.two_databases import ADMIN_SETTINGS, Project

pytestmark = pytest.mark.slow

MODELS = """
class Shelf(ReplicatedModel):
    name = models.CharField(max_length=20)

class Book(ReplicatedModel):
    shelf = models.ForeignKey(Shelf, models.CASCADE)
    title = models.CharField(max_length=20)

class Visit(models.Model):
    shelf = models.ForeignKey(Shelf, **LOOSE)
"""
LOSE_DEFAULT = """
manage("makemigrations", "shop")
manage("migrate")
connections.close_all()
connections["default"].settings_dict["NAME"] = "/missing/default.sqlite3"
"""


def test_a_hook_outside_any_transaction_runs_at_once(tmp_path):
    program = """
ran = []
transaction.on_commit(lambda: ran.append("without any connection"))
Shelf.objects.create()
transaction.on_commit(lambda: 1 / 0, robust=True)
transaction.on_commit(lambda: ran.append("after a write"))
with pytest.raises(ZeroDivisionError):
    transaction.on_commit(lambda: 1 / 0)
assert ran == ["without any connection", "after a write"]
"""
    Project(tmp_path).run(MODELS, LOSE_DEFAULT + program)


def test_the_admin_saves_a_form_that_has_no_local_inline(tmp_path):
    program = """
from unittest import mock
from django.contrib import admin
from django.test import RequestFactory

class Books(admin.TabularInline):
    model = Book

class ShelfAdmin(admin.ModelAdmin):
    log_addition = message_user = mock.Mock()  # their tables are in `default`

    def get_inlines(self, request, obj):
        return [Books]

data = {"name": "top", "book_set-TOTAL_FORMS": 1, "book_set-INITIAL_FORMS": 0, "book_set-0-title": "Emma"}
request = RequestFactory().post("/", data)
request.user, request._dont_enforce_csrf_checks = User(is_superuser=True), True
admin.site.register(Shelf, ShelfAdmin)
assert admin.site.get_model_admin(Shelf).add_view(request).status_code == 302
assert Book.objects.get(title="Emma").shelf.name == "top"
"""
    project = Project(tmp_path)
    urls = "from django.contrib import admin\nfrom django.urls import path\nurlpatterns = [path('', admin.site.urls)]"
    project.write("urls", urls)
    project.run(MODELS, LOSE_DEFAULT + program, ADMIN_SETTINGS)
