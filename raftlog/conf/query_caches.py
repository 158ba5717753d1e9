"""Keeps raftlog's own tables out of the packages that cache the results of all queries.

Suppose that host C is behind, finds no holder of a lock, and stores that result in the shared cache. The leader would
read it there, and grant the lock a second time.
"""

from django.conf import settings


def is_installed() -> bool:
    return not _installed_packages().isdisjoint(("cachalot", "cacheops"))


def _installed_packages() -> set[str]:
    return {app.partition(".")[0] for app in settings.INSTALLED_APPS}


def exclude_app(label: str) -> None:
    """Extend the packages' documented settings. Call this before models are imported, when cacheops reads its own."""
    packages = _installed_packages()
    if "cachalot" in packages:
        settings.CACHALOT_UNCACHABLE_APPS = sorted({*getattr(settings, "CACHALOT_UNCACHABLE_APPS", ()), label})
    if "cacheops" in packages:
        profiles = getattr(settings, "CACHEOPS", {})
        others = {name: each for name, each in profiles.items() if name.lower().partition(".")[0] != label}
        settings.CACHEOPS = others | {f"{label}.*": None}
