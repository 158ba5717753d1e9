"""`raft init --adopt` and `raft check-host` list what will not be replicated."""

import pytest
from django.db import connections

from raftlog.conf import load_settings
from raftlog.operations.recovery.local_state import find_local_state


@pytest.fixture
def home(tmp_path, settings, monkeypatch):
    """A project's directory that has only code, raftlog's files and a shared MEDIA_ROOT."""
    home = tmp_path / "home"
    for name in ("shop", ".venv", ".git", "raft", "raft-tls", "media", "collected"):
        (home / name).mkdir(parents=True)
    for name in ("manage.py", "shop/__init__.py", ".venv/pyvenv.cfg", "db.sqlite3", "db.sqlite3-wal", "README.md"):
        (home / name).touch()
    settings.BASE_DIR, settings.MEDIA_ROOT, settings.STATIC_ROOT = home, home / "media", home / "collected"
    settings.SILENCED_SYSTEM_CHECKS = ["raftlog.W001"]
    settings.CACHES = {"default": {"BACKEND": "django.core.cache.backends.dummy.DummyCache"}}
    monkeypatch.setitem(connections["default"].settings_dict, "NAME", home / "db.sqlite3")
    monkeypatch.setattr(connections, "settings", {"default": connections.settings["default"]})
    return home


def found(home):
    return find_local_state(load_settings({"DATA_DIR": home / "raft"}))


def test_code_and_shared_uploads_are_not_listed(home):
    assert found(home) == []


def test_the_path_of_a_cookie_is_not_a_directory(home, monkeypatch):
    """On SQLite, "/" would be left out anyway, because it contains the database."""
    monkeypatch.setattr(connections["default"], "vendor", "postgresql")
    assert found(home) == []


def test_files_beside_the_database_and_directories_in_the_settings_are_listed(home, settings):
    for directory in (home / "favicons", home.parent / "assets"):
        directory.mkdir()
    (home / ".secret").touch()
    settings.LD_ASSET_FOLDER = str(home.parent / "assets")
    assert found(home) == [
        f"files in {home.parent / 'assets'} (LD_ASSET_FOLDER)",
        f"files beside the database in {home}: .secret, favicons/",
    ]


def test_paths_inside_dictionaries_and_lists_are_listed(home, settings):
    index, spool, queue = (home.parent / name for name in ("index", "spool", "queue.db"))
    index.mkdir()
    spool.mkdir()
    queue.touch()
    settings.SEARCH = {"default": {"PATH": index, "URL": "/search/"}, "other": {"path": "/"}}
    settings.TASKS_OF_SHOP = [{"options": {"data_folder_in": str(spool)}, "filename": str(queue)}]
    settings.TEMPLATES = [{"BACKEND": "django.template.backends.django.DjangoTemplates", "DIRS": [home.parent]}]
    assert found(home) == [
        f"files in {index} (SEARCH['default']['PATH'])",
        f"files in {spool} (TASKS_OF_SHOP[0]['options']['data_folder_in'])",
        f"files in {queue} (TASKS_OF_SHOP[0]['filename'])",
    ]


def test_local_storages_caches_and_other_databases_are_listed(home, settings):
    settings.SILENCED_SYSTEM_CHECKS = []
    redis = "django.core.cache.backends.redis.RedisCache"
    settings.CACHES = {
        "default": {"BACKEND": "django.core.cache.backends.locmem.LocMemCache"},
        "near": {"BACKEND": redis, "LOCATION": "redis://127.0.0.1:6379"},
        "shared": {"BACKEND": redis, "LOCATION": "redis://cache.example"},
    }
    connections.settings["tasks"] = {**connections.settings["default"], "NAME": "tasks.sqlite3"}
    assert found(home) == [
        f"uploads in {home / 'media'} (MEDIA_ROOT)",
        "the cache 'default' (LocMemCache)",
        "the cache 'near' (RedisCache)",
        "the database 'tasks'",
    ]
