"""The dry run tells the packages that can live beside `default` from those that need the whole database."""

import re
import subprocess
import sys

import pytest

from tests import services
from tests.contrib.beside_default.moving.project import stock_project

pytestmark = [pytest.mark.processes, pytest.mark.long("usual-project"), pytest.mark.timeout(900)]

REQUIREMENTS = ("django-allauth", "django-helpdesk")
HELP_DESK = """
import sys
sys.path.append({packages!r})
INSTALLED_APPS += [f"django.contrib.{{name}}" for name in ("admin", "humanize", "messages", "sessions", "sites")]
INSTALLED_APPS += ["allauth", "allauth.account", "allauth.usersessions", "rest_framework", "helpdesk"]
MIDDLEWARE = [
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
    "django.contrib.messages.middleware.MessageMiddleware",
    "allauth.account.middleware.AccountMiddleware",
]
processors = [
    "django.template.context_processors.request",
    "django.contrib.auth.context_processors.auth",
    "django.contrib.messages.context_processors.messages",
]
engine = "django.template.backends.django.DjangoTemplates"
TEMPLATES = [{{"BACKEND": engine, "APP_DIRS": True, "OPTIONS": {{"context_processors": processors}}}}]
AUTHENTICATION_BACKENDS = ["allauth.account.auth_backends.AuthenticationBackend"]
PASSWORD_HASHERS = ["django.contrib.auth.hashers.MD5PasswordHasher"]
ROOT_URLCONF, STATIC_URL, ALLOWED_HOSTS, SITE_ID = "urls", "/static/", ["*"], 1
HELPDESK_TEAMS_MODE_ENABLED = False
"""
URLS = """
from django.urls import include, path
urlpatterns = [path("accounts/", include("allauth.urls")), path("", include("helpdesk.urls"))]
"""
WHOLE_DATABASE = """
DATABASES = {"default": DATABASES["default"] | {"ENGINE": "raftlog.backends.sqlite3"}}
del DATABASE_ROUTERS, RAFTLOG["DATABASE"]
"""
LOG_IN = """
from allauth.usersessions.models import UserSession
from django.test import Client

client = Client()
assert client.post("/accounts/login/", {"login": "ann", "password": "secret"}).status_code == 302
assert client.get("/accounts/email/").status_code == 200
"""


@pytest.fixture
def packages(tmp_path_factory):
    directory = tmp_path_factory.mktemp("packages") / "site-packages"
    command = [sys.executable, "-m", "uv", "pip", "install", "-q", "--python", sys.executable, "--target", directory]
    if subprocess.run([*command, *REQUIREMENTS], check=False).returncode:
        services.missing("could not fetch django-allauth and django-helpdesk")
    return directory


def test_a_help_desk_with_allauth_is_told_to_replicate_the_whole_database_and_then_works(tmp_path, packages):
    with stock_project(tmp_path) as project:
        project.define("")
        project.write("urls.py", URLS)
        project.append("project_settings.py", HELP_DESK.format(packages=str(packages)))
        project.run("call_command('migrate'); User.objects.create_user('ann', password='secret')\n" + LOG_IN)

        project.add_raftlog("auth", "contenttypes", "sessions", "admin", "sites")
        assert "replicate the whole database" in project.manage("check", code=1)

        project.replicate("auth", "contenttypes", "sessions", "admin", "sites", "account", "usersessions", "helpdesk")
        text = project.manage("raft", "move", "--dry-run", code=1)
        assert re.search(r"allauth/usersessions/models\.py:\d+", text), text
        assert re.search(r"the migration helpdesk\.\w+ fails .* replicate the whole database", text), text

        project.append("project_settings.py", WHOLE_DATABASE)
        project.manage("raft", "init", "--adopt", "--noinput")
        project.manage("migrate")
        assert project.evaluate("UserSession.objects.count()", after=LOG_IN) == 2


def test_nothing_prevents_moving_waffle_and_tasks_db(tmp_path):
    with stock_project(tmp_path) as project:
        project.define("")
        project.append("project_settings.py", "INSTALLED_APPS += ['waffle', 'django_tasks_db']\n")
        project.manage("migrate")
        project.add_raftlog("waffle", "django_tasks_database", "auth", "contenttypes")  # a flag refers to users

        text = project.manage("raft", "move", "--dry-run")

        assert "waffle.Flag" in text
        assert "django_tasks_database.DBTaskResult" in text
        assert "Nothing prevents this move." in text
