"""Recognizes raftlog's engines in DATABASES, without importing them."""

from django.conf import settings as django_settings

_POSTGRESQL_ENGINES = ("raftlog.backends.postgresql", "raftlog.backends.postgis")
# Backends that derive from whichever one a setting names. Their packages require their own ENGINE, so the ENGINE stays.
ENGINE_BASE_SETTINGS = {
    "psqlextra.backend": "POSTGRES_EXTRA_DB_BACKEND_BASE",
    "django_tenants.postgresql_backend": "ORIGINAL_BACKEND",
    "tenant_schemas.postgresql_backend": "ORIGINAL_BACKEND",
    "django_pgschemas.postgresql": "PGSCHEMAS_ORIGINAL_BACKEND",
    "timescale.db.backends.postgresql": "TIMESCALE_DB_BACKEND_BASE",
}


def is_postgresql(alias: str) -> bool:
    """Return whether `alias` uses one of raftlog's PostgreSQL engines, without importing the engine."""
    if not django_settings.configured:
        return False
    engine = django_settings.DATABASES.get(alias, {}).get("ENGINE", "")
    if base_setting := ENGINE_BASE_SETTINGS.get(engine):
        engine = getattr(django_settings, base_setting, "")
    return engine.removesuffix(".wrapped") in _POSTGRESQL_ENGINES
