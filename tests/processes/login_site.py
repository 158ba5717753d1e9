"""The site of docs/howto/logins.md beside a PostgreSQL `default`, which records every attempt to connect to it."""

import http.cookiejar
import urllib.error
import urllib.parse
import urllib.request

from tests.recipes import recipe

PAGE, EFFECTS = "docs/howto/logins.md", "docs/howto/effects.md"
REQUEST_TIMEOUT = 60  # a request that waits for a frozen server never ends

SETTINGS = """
INSTALLED_APPS += [f"django.contrib.{{name}}" for name in ("auth", "sessions", "messages", "admin")]
INSTALLED_APPS += ["django_tasks_db", "raftlog.contrib.tasks", "raftlog.contrib.locks"]
MIDDLEWARE += [
    "raftlog.middleware.RetryConflictsMiddleware",
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
    "django.contrib.messages.middleware.MessageMiddleware",
]
PROCESSORS = ["django.template.context_processors.request", "django.contrib.auth.context_processors.auth",
              "django.contrib.messages.context_processors.messages"]
TEMPLATES = [{{"BACKEND": "django.template.backends.django.DjangoTemplates", "APP_DIRS": True,
              "OPTIONS": {{"context_processors": PROCESSORS}}}}]
ROOT_URLCONF, STATIC_URL = "mysite.urls", "static/"
PASSWORD_HASHERS = ["django.contrib.auth.hashers.MD5PasswordHasher"]
TASKS = {{"default": {{"BACKEND": "django_tasks_db.DatabaseBackend"}}}}
MAILERS = {{"default": {{"BACKEND": "django.core.mail.backends.console.EmailBackend"}}}}
ADMINS = ["admin@shop.example"]
STORAGES = {{
    "staticfiles": {{"BACKEND": "django.contrib.staticfiles.storage.StaticFilesStorage"}},
    "backups": {{"BACKEND": "django.core.files.storage.FileSystemStorage",
                "OPTIONS": {{"location": BASE_DIR.parent / "backups"}}}},
}}
RAFTLOG |= {{"BACKUP_STORAGE": "backups", "BACKUP_INTERVAL": 86400, "ARCHIVE_INTERVAL": 1}}
DATABASES["default"] = {default!r} | {{"ENGINE": "mysite.recording", "CONN_MAX_AGE": None, "CONN_HEALTH_CHECKS": True}}
"""
MODELS = f"""
from django.conf import settings

class Order(ReplicatedModel):
    email = models.CharField(max_length=50)

class Note(models.Model):
    {recipe(PAGE, "key")}
    # Django's check of this field asks the server for its version.
    number = models.GeneratedField(expression=models.F("author"), output_field=models.IntegerField(), db_persist=True)
"""
BACKEND = """
import traceback
from pathlib import Path
from django.db.backends.postgresql import base

class DatabaseWrapper(base.DatabaseWrapper):
    def get_new_connection(self, parameters):
        with (Path(__file__).parents[2] / "connections.log").open("a") as log:
            log.write("".join(traceback.format_stack()) + "\\n")
        return super().get_new_connection(parameters)
"""
COMMANDS = """
from django.db import transaction
from shop.models import Note

@command
def rename(old: str, new: str) -> None:
    with transaction.atomic():
        Order.objects.filter(email=old).update(email=new)
        transaction.on_commit(lambda: print("renamed"))

@command
def count_notes() -> int:
    return Note.objects.count()
"""
URLS = """
from django.contrib import admin
from django.contrib.auth.decorators import login_required
from django.http import HttpResponse
from django.urls import path
from raftlog.contrib.locks import lock
from shop.commands import buy, count_notes, rename
from shop.models import Note, Order

admin.site.register([Order, Note])

@login_required
def order(request):
    email = request.POST["email"]
    with lock("orders", ttl=30):
        buy.propose(f"1-{email}")
    rename.propose(f"1-{email}", f"2-{email}")
    rename(f"2-{email}", f"3-{email}")
    rename.schedule(f"3-{email}", email)
    return HttpResponse()

@login_required
def notes(request):
    Note.objects.create(author=request.user)
    return HttpResponse(count_notes.propose())

urlpatterns = [path("admin/", admin.site.urls), path("order/", order), path("notes/", notes)]
"""
FILES = {
    "mysite/urls.py": URLS,
    "mysite/recording/base.py": BACKEND,
    "mysite/wsgi.py": "from django.core.wsgi import get_wsgi_application\napplication = get_wsgi_application()\n",
    "mysite/asgi.py": "from django.core.asgi import get_asgi_application\napplication = get_asgi_application()\n",
    "mysite/routers.py": recipe(PAGE, "router") + '    app_labels |= {"django_tasks_database"}\n',
    "shop/tasks.py": recipe(EFFECTS, "tasks"),
    "shop/commands.py": recipe(EFFECTS, "commands") + COMMANDS,
}


class Browser:
    """Keeps its cookies, whichever host it visits. A status of 400 or more raises HTTPError."""

    def __init__(self):
        self._cookies = http.cookiejar.CookieJar()
        self._opener = urllib.request.build_opener(urllib.request.HTTPCookieProcessor(self._cookies))

    def get(self, url):
        return self._open(url, None)

    def post(self, url, **fields):
        (token,) = [cookie.value for cookie in self._cookies if cookie.name == "csrftoken"]
        return self._open(url, urllib.parse.urlencode(fields | {"csrfmiddlewaretoken": token}).encode())

    def log_in(self, address, username, password):
        """Return whether the admin has accepted the user."""
        url = f"{address}/admin/login/?next=/admin/"
        self.get(url)
        return "Site administration" in self.post(url, username=username, password=password)

    def _open(self, url, data):
        try:
            with self._opener.open(url, data, timeout=REQUEST_TIMEOUT) as response:
                return response.read().decode()
        except urllib.error.HTTPError as error:
            error.close()
            error.add_note(url)
            raise
