"""Settings of the test suite."""

from raftlog.parts import available_apps

SECRET_KEY = "a key for tests only"
INSTALLED_APPS = [
    "django.contrib.contenttypes",
    "django.contrib.auth",
    "raftlog",
    *available_apps(),
    "demo_site.bank",
    "tests.apply.warehouse",
]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}}
USE_TZ = True
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
