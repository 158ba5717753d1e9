"""The project of test_project_tests.py, which appends DATABASES and RAFTLOG to a copy of this file."""

SECRET_KEY = "tests of a project"
INSTALLED_APPS = ["raftlog", "raftlog.contrib.locks", "shop"]
MIDDLEWARE = ["raftlog.middleware.RetryConflictsMiddleware"]
ROOT_URLCONF, STATIC_URL = "shop.urls", "/static/"
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
