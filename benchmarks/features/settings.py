"""A project with a replicated alias beside `default`. Without that alias, it is the control, and has no raftlog."""

import json
import os

DATABASES = json.loads(os.environ["RAFTLOG_BENCH_DATABASES"])
HAS_RAFTLOG = "replicated" in DATABASES
for database in DATABASES.values():
    database["ATOMIC_REQUESTS"] = True

SECRET_KEY = "protects nothing: the keys of the nodes come in RAFTLOG_OPTIONS"
INSTALLED_APPS = [
    *(f"django.contrib.{name}" for name in ("admin", "auth", "contenttypes", "messages", "sessions")),
    "django_tasks_db",
    "benchmarks.features",
]
MIDDLEWARE = [
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
    "django.contrib.messages.middleware.MessageMiddleware",
]
PROCESSORS = [
    "django.template.context_processors.request",
    "django.contrib.auth.context_processors.auth",
    "django.contrib.messages.context_processors.messages",
]
ENGINE = "django.template.backends.django.DjangoTemplates"
TEMPLATES = [{"BACKEND": ENGINE, "APP_DIRS": True, "OPTIONS": {"context_processors": PROCESSORS}}]
ROOT_URLCONF, STATIC_URL, ALLOWED_HOSTS = "benchmarks.features.urls", "static/", ["*"]
TASKS = {"default": {"BACKEND": "django_tasks_db.DatabaseBackend"}}
DATA_UPLOAD_MAX_NUMBER_FIELDS = None

if HAS_RAFTLOG:
    INSTALLED_APPS += ["raftlog", "raftlog.contrib.locks", "raftlog.contrib.tasks"]
    DATABASE_ROUTERS = ["benchmarks.features.routers.Router"]
    RAFTLOG = json.loads(os.environ["RAFTLOG_OPTIONS"]) | {"DATABASE": "replicated"}
