"""The recipe of docs/howto/logins.md works as printed, and leaves no model without its permissions."""

import pytest

from tests.contrib.beside_default.moving.project import stock_project
from tests.marks import VENDORS
from tests.processes.recipe_project import arguments
from tests.recipes import recipe

pytestmark = [pytest.mark.processes, pytest.mark.long("integration")]

PAGE = "docs/howto/logins.md"
SETTINGS = """
INSTALLED_APPS += ["django.contrib.sessions", "django.contrib.admin"]
SILENCED_SYSTEM_CHECKS = [f"admin.E4{number:02}" for number in range(11)]  # the project serves no pages
PASSWORD_HASHERS = ["django.contrib.auth.hashers.MD5PasswordHasher"]
"""
NOTE = "from django.conf import settings\nclass Note(models.Model):\n    "
NEW_MODEL = """
class {name}(models.Model):
    class Meta:
        permissions = [("publish", "Can publish")]
"""
HAS_ALL_PERMISSIONS = """
from django.apps import apps
from django.contrib.auth.models import Permission
from django.contrib.contenttypes.models import ContentType

options = [model._meta for model in apps.get_models()]
types = {(each.app_label, each.model_name) for each in options}
assert set(ContentType.objects.values_list("app_label", "model")) == types
expected = {
    (each.app_label, each.model_name, codename)
    for each in options
    for codename in [*(f"{action}_{each.model_name}" for action in each.default_permissions), *dict(each.permissions)]
}
assert ("raftlog", "cluster", "view_log") in expected
assert {(*each.content_type.natural_key(), each.codename) for each in Permission.objects.all()} == expected
"""
LOG_IN = """
from django.contrib.auth.models import Permission
from django.test import Client

call_command("makemigrations")
call_command("migrate")
ann = User.objects.create_user("ann", password="secret")
ann.user_permissions.add(Permission.objects.get(codename="view_note"))
Note.objects.create(author=ann)
assert Client().login(username="ann", password="secret")
"""
IS_LOGGED_IN = """
from django.contrib.sessions.models import Session

ann = Note.objects.get().author
assert ann.check_password("secret")
assert ann.get_all_permissions() == {"shop.view_note"}
assert Session.objects.get().get_decoded()["_auth_user_hash"] == ann.get_session_auth_hash()
"""


@pytest.fixture(params=VENDORS)
def project(request, tmp_path):
    with stock_project(tmp_path, request.param, request.param) as made:
        made.append("project_settings.py", SETTINGS)
        yield made


def replicate_logins(project):
    project.add_raftlog()
    project.write("mysite/routers.py", recipe(PAGE, "router"))
    project.append("project_settings.py", recipe(PAGE, "settings"))
    project.define(NOTE + recipe(PAGE, "key"))


def add_app(project, label):
    project.write(f"{label}/migrations/__init__.py", "")
    project.write(f"{label}/__init__.py", "")
    project.write(f"{label}/models.py", "from django.db import models\n" + NEW_MODEL.format(name=label.title()))
    project.append("project_settings.py", f"INSTALLED_APPS += [{label!r}]\n")
    project.manage("makemigrations")


def move(project):
    for line in recipe(PAGE, "existing").splitlines():
        project.manage(*arguments(line), "--noinput")


def test_a_new_project_has_all_permissions(project):
    replicate_logins(project)
    project.manage("makemigrations")
    project.environment |= {"DJANGO_SUPERUSER_USERNAME": "ann", "DJANGO_SUPERUSER_EMAIL": "ann@shop.example"}
    for line in recipe(PAGE, "new").splitlines():
        project.manage(*arguments(line), "--noinput")
    project.run(HAS_ALL_PERMISSIONS + "assert User.objects.using('replicated').get().is_superuser")


def test_a_move_in_either_direction_keeps_the_logins_and_adds_the_missing_permissions(project):
    project.define(NOTE + "author = models.ForeignKey(settings.AUTH_USER_MODEL, on_delete=models.CASCADE)")
    project.run(LOG_IN)

    replicate_logins(project)
    add_app(project, "blog")
    move(project)
    project.run(HAS_ALL_PERMISSIONS + "assert connections['default'].connection is None")
    project.run(IS_LOGGED_IN + "assert ann._state.db == 'replicated'")

    project.append("project_settings.py", "DATABASE_ROUTERS = ['raftlog.routers.ReplicatedRouter']\n")
    add_app(project, "wiki")
    move(project)
    project.run(HAS_ALL_PERMISSIONS + IS_LOGGED_IN + "assert ann._state.db == 'default'")


def test_the_current_site_of_the_login_page_needs_no_default(project):
    project.append("project_settings.py", "INSTALLED_APPS += ['django.contrib.sites']\nSITE_ID = 1\n")
    replicate_logins(project)
    project.run("call_command('makemigrations'); call_command('migrate')")
    project.run("""
        from django.contrib.sites.shortcuts import get_current_site
        assert get_current_site(None).pk == 1
        assert connections["default"].connection is None
    """)
