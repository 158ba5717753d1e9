"""The settings of a site with audit packages, traces and structured logs."""

from base_settings import *  # test_command_middleware.py writes that module
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider

trace.set_tracer_provider(TracerProvider())
INSTALLED_APPS += ["django.contrib.auth", "simple_history", "reversion", "auditlog", "pghistory", "pgtrigger"]
ROOT_URLCONF, ALLOWED_HOSTS = "shop.urls", ["*"]
MIDDLEWARE = [
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
    "raftlog.middleware.ActorMiddleware",
    "simple_history.middleware.HistoryRequestMiddleware",
    "auditlog.middleware.AuditlogMiddleware",
    "pghistory.middleware.HistoryMiddleware",
    "shop.urls.Revisions",
]
