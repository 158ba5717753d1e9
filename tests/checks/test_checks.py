"""System checks name mistakes in a project, and its tables that are not replicated."""

import io
import re
import tomllib

import pytest
from django.core.checks import run_checks
from django.core.files.storage import FileSystemStorage, InMemoryStorage
from django.core.management import call_command
from django.db import connections, models
from django.test import override_settings
from django.test.utils import isolate_apps

from raftlog import checks
from tests.architecture.source import ROOT

MEMBERS = {"a": "ws://127.0.0.1:8001", "b": "ws://127.0.0.1:8002"}
TWO_NODES = {"NODE_ID": "a", "MEMBERS": MEMBERS}


def ids(messages):
    return [message.id for message in messages]


def test_each_dependency_is_either_checked_or_needed_to_run_the_checks():
    required = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]
    names = {re.split("[<>=]", each)[0] for each in required}
    assert names - {"asgiref", "django", "msgspec"} == set(checks.LATE_DEPENDENCIES.values())


@override_settings(RAFTLOG={"NODEID": "a"})
def test_a_mistake_in_the_settings_becomes_an_error_with_a_hint():
    [message] = checks.check_settings(None)
    assert message.id == "raftlog.E002"
    assert "'NODE_ID'" in message.hint
    assert "docs/" not in message.hint  # the documentation is not installed
    assert checks.check_database(None) == []  # the mistake is reported once


@pytest.mark.parametrize(
    ("command", "are_shown"),
    [("check", True), ("raft run", True), ("raft init", False), ("migrate -v0", False), ("shell", False), ("", True)],
)
def test_some_commands_show_warnings_and_all_commands_show_errors(command, are_shown, monkeypatch):
    monkeypatch.setattr("sys.argv", ["manage.py", *command.split()])
    caches = {"default": {"BACKEND": checks.IN_PROCESS_CACHES[0]}}
    with override_settings(RAFTLOG=TWO_NODES, CACHES=caches):
        assert ("raftlog.W002" in ids(run_checks(tags=[checks.TAG]))) == are_shown
    with override_settings(RAFTLOG={"NODEID": "a"}):
        assert "raftlog.E002" in ids(run_checks(tags=[checks.TAG]))


@override_settings(RAFTLOG={"DATABASE": "nowhere"})
def test_an_unknown_alias_is_an_error():
    [message] = checks.check_database(None)
    assert message.id == "raftlog.E011"
    assert "default" in message.hint


@pytest.fixture
def options(monkeypatch):
    """The settings of the default database. The test can change them."""
    options = dict(connections["default"].settings_dict, NAME="db.sqlite3")
    monkeypatch.setattr(connections["default"], "settings_dict", options)
    return options


def test_a_database_in_a_file_has_no_error(options):
    assert checks.check_database(None) == []


@pytest.mark.parametrize("name", [":memory:", "file:x?mode=memory&cache=shared", "file:db.sqlite3"])
def test_a_database_in_memory_is_an_error(options, name):
    options["NAME"] = name
    assert ids(checks.check_database(None)) == ["raftlog.E012"]


def test_the_test_runners_database_in_memory_is_allowed(options):
    options["NAME"] = "file:memorydb_default?mode=memory&cache=shared"
    assert checks.check_database(None) == []


def test_a_vendor_that_cannot_be_replicated_is_an_error(options, monkeypatch):
    monkeypatch.setattr(connections["default"], "vendor", "oracle")
    assert ids(checks.check_database(None)) == ["raftlog.E013"]


def test_autocommit_off_and_atomic_requests_are_reported(options):
    options["AUTOCOMMIT"] = False
    options["ATOMIC_REQUESTS"] = True
    assert ids(checks.check_database(None)) == ["raftlog.E014", "raftlog.W003"]


LOCAL = {"default": {"BACKEND": "django.core.cache.backends.locmem.LocMemCache"}}


@override_settings(CACHES=LOCAL, RAFTLOG=TWO_NODES)
def test_an_in_process_cache_gives_a_warning_with_several_nodes():
    [message] = checks.check_caches(None)
    assert message.id == "raftlog.W002"
    assert "'default'" in message.msg


@override_settings(CACHES=LOCAL)
def test_an_in_process_cache_gives_no_warning_with_one_node():
    assert checks.check_caches(None) == []


@isolate_apps("tests")
@pytest.mark.parametrize(("settings", "expected"), [(TWO_NODES, ["raftlog.W001"]), ({}, [])])
def test_uploaded_files_on_one_host_give_a_warning_with_several_nodes(settings, expected, monkeypatch):
    class Photo(models.Model):  # noqa: DJ008 (never shown)
        image = models.FileField(storage=FileSystemStorage())
        remote = models.FileField(storage=InMemoryStorage())

        class Meta:
            app_label = "surface"

    monkeypatch.setattr(checks.apps, "get_models", lambda: [Photo])
    with override_settings(RAFTLOG=settings):
        messages = checks.check_media(None)
    assert ids(messages) == expected
    assert all("Photo.image" in message.msg and "remote" not in message.msg for message in messages)


@pytest.mark.parametrize(("backend", "count"), [("FileSystemStorage", 1), ("InMemoryStorage", 0)])
def test_a_local_media_root_gives_a_warning_without_any_file_field(settings, monkeypatch, backend, count):
    monkeypatch.setattr(checks.apps, "get_models", list)
    settings.RAFTLOG, settings.MEDIA_ROOT = TWO_NODES, "/srv/media"
    settings.STORAGES = {"default": {"BACKEND": f"django.core.files.storage.{backend}"}}
    assert ["MEDIA_ROOT" in message.msg for message in checks.check_media(None)] == [True] * count


def test_a_wss_address_without_a_certificate_is_an_error(tmp_path):
    raw = {"ADDRESS": "wss://127.0.0.1:8001", "DATA_DIR": str(tmp_path / "raft")}
    with override_settings(RAFTLOG=raw):
        [message] = checks.check_certificates(None)
        assert (message.id, "raft certificates" in message.hint) == ("raftlog.E010", True)
        call_command("raft", "certificates", "--json", stdout=io.StringIO())
        assert checks.check_certificates(None) == []
    assert (tmp_path / "raft-tls" / "key.pem").stat().st_mode & 0o777 == 0o600


def test_hosts_with_ws_addresses_give_no_warning_about_their_traffic():
    members = {"a": "ws://10.0.0.1:8000", "b": "ws://10.0.0.2:8000"}
    with override_settings(RAFTLOG={"NODE_ID": "a", "MEMBERS": members}):
        assert "raftlog.W012" not in ids(run_checks(tags=[checks.TAG], include_deployment_checks=True))


@pytest.mark.parametrize(("mode", "expected"), [(0o644, ["raftlog.W013"]), (0o660, [])])
def test_a_database_that_every_user_may_open_gives_a_warning_before_deployment(options, tmp_path, mode, expected):
    path = tmp_path / "db.sqlite3"
    path.touch()
    path.chmod(mode)
    options["NAME"] = path
    assert ids(checks.check_database_mode(None)) == expected


@pytest.mark.parametrize(("version", "expected"), [((6, 1, 9), []), ((6, 2, 0), ["raftlog.W023"])])
def test_a_feature_release_of_django_that_was_not_tested_gets_a_warning(version, expected, monkeypatch):
    monkeypatch.setattr(checks, "NEWEST_DJANGO", (6, 1))
    monkeypatch.setattr("django.VERSION", (*version, "final", 0))
    assert ids(checks.check_django_version(None)) == expected
