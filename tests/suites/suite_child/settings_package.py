"""Settings of a project with one package, which `python -m tests.packages` tries in a child process.

PACKAGE_SETTINGS in the environment is a JSON object: the package's apps as PACKAGE_APPS, and any further settings.
"""

import json
import os

from suite_child.environment import DIRECTORY, RAFTLOG, databases

__all__ = ["RAFTLOG"]  # Django reads it from here

SECRET_KEY = "of a project that lives for a minute"
DATABASES = databases("default")
PACKAGE_APPS: list[str] = []  # PACKAGE_SETTINGS has the real ones
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
USE_TZ = True
SITE_ID = 1
STATIC_URL = "/static/"
MEDIA_ROOT = str(DIRECTORY / "media")
ROOT_URLCONF = "suite_child.settings_package"
urlpatterns: list[object] = []
MIDDLEWARE = [
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
    "django.contrib.messages.middleware.MessageMiddleware",
]
TEMPLATES = [
    {
        "BACKEND": "django.template.backends.django.DjangoTemplates",
        "APP_DIRS": True,
        "OPTIONS": {
            "context_processors": [
                "django.template.context_processors.request",
                "django.contrib.auth.context_processors.auth",
                "django.contrib.messages.context_processors.messages",
            ]
        },
    }
]
globals().update(json.loads(os.environ["PACKAGE_SETTINGS"]))
INSTALLED_APPS = [
    "django.contrib.admin",
    "django.contrib.auth",
    "django.contrib.contenttypes",
    "django.contrib.messages",
    "django.contrib.sessions",
    "django.contrib.sites",
    "django.contrib.staticfiles",
    *PACKAGE_APPS,
    "raftlog",  # also in the stock run, because it adds permissions and content types
]
SILENCED_SYSTEM_CHECKS = [*globals().get("SILENCED_SYSTEM_CHECKS", []), "raftlog.E024"]  # for the stock run
