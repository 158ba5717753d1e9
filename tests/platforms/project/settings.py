"""A project with a stock `default` database, and a replicated one beside it."""

SECRET_KEY = "a key for tests only"
DEBUG = True
INSTALLED_APPS = [
    *(f"django.contrib.{name}" for name in ("admin", "auth", "contenttypes", "messages", "sessions", "staticfiles")),
    "raftlog",
    "raftlog.contrib.locks",
    "shop",
]
MIDDLEWARE = [
    "raftlog.middleware.ServiceUnavailableMiddleware",
    "raftlog.middleware.RetryConflictsMiddleware",
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
    "django.contrib.messages.middleware.MessageMiddleware",
    "raftlog.middleware.ActorMiddleware",
]
CONTEXT_PROCESSORS = [
    "django.template.context_processors.request",
    "django.contrib.auth.context_processors.auth",
    "django.contrib.messages.context_processors.messages",
]
TEMPLATES = [
    {
        "BACKEND": "django.template.backends.django.DjangoTemplates",
        "APP_DIRS": True,
        "OPTIONS": {"context_processors": CONTEXT_PROCESSORS},
    }
]
ROOT_URLCONF = "urls"
STATIC_URL = "static/"
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
DATABASES = {
    "default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "default.sqlite3"},
    "replicated": {"ENGINE": "raftlog.backends.sqlite3", "NAME": "replicated.sqlite3"},
}
DATABASE_ROUTERS = ["raftlog.routers.ReplicatedRouter"]
RAFTLOG = {"DATABASE": "replicated", "DATA_DIR": "raft"}
