"""No error, check or status repeats a secret from the settings or a value from a row."""

import pprint

import pytest
from django.views.debug import SafeExceptionReporterFilter

from raftlog import conf
from raftlog.apply.held import Held
from raftlog.apply.transactions.results import Unexplained


@pytest.mark.parametrize(
    "raw",
    [
        {"SECRET_KEYS": "sesame"},
        {"SECRET_KEYS": ["sesame"]},
        {"RETIRED_SECRET_KEYS": "sesame"},
        {"BACKUP_ENCRYPTION_KEYS": "sesame"},
        {"BACKUP_ENCRYPTION_KEYS": ["sesame"]},
        {"BACKUP_ENCRYPTION_KEYS": [b"sesame"]},
        {"METRICS_TOKEN": b"sesame"},
        {"DIRECT_CONNECTION": {"password": "sesame"}},
        {"ADDRESS": "ws://ann:sesame@10.0.0.1:8000"},
        {"MEMBERS": {"node1": "ws://:sesame@10.0.0.1:8000"}},
        {"MEMBERS": {"node1": "ws://10.0.0.1:8000/?token=sesame"}},
        ({"METRICS_TOKEN": "sesame"},),
    ],
    ids=str,
)
def test_a_mistake_in_the_settings_is_reported_without_the_secret(raw):
    problems = conf.find_problems(raw)
    assert problems
    assert "sesame" not in str(problems)


@pytest.mark.parametrize(
    "text", ["host=a password=sesame", "host=a sslpassword=sesame", "postgresql://ann:sesame@a/db", "host=a sesame"]
)
def test_a_published_connection_with_a_secret_is_refused_without_repeating_it(text):
    pytest.importorskip("psycopg")
    [problem] = conf.find_problems({"PUBLISHED_CONNECTION": text})
    assert problem.key == "PUBLISHED_CONNECTION"
    assert "sesame" not in str(problem)


def test_djangos_error_reports_do_not_show_the_password_of_the_node(settings):
    settings.RAFTLOG = {"DIRECT_CONNECTION": "user=node password=sesame"}
    conf.hide_from_error_reports()
    shown = SafeExceptionReporterFilter().get_safe_settings()["RAFTLOG"]
    assert "sesame" not in repr(shown) + pprint.pformat(shown, width=10)
    assert conf.load_settings().direct_connection == "user=node password=sesame"


@pytest.mark.parts
def test_a_failed_probe_does_not_repeat_the_password(tmp_path):
    """Its text becomes `commit_failure` and `server_failure` in the status."""
    pytest.importorskip("psycopg")
    from raftlog.backends.postgresql.gate.probe import try_commit

    failure = try_commit({"host": str(tmp_path), "password": "sesame", "sslpassword": "sesame"}, 0)
    assert str(tmp_path) in failure.text
    assert "sesame" not in failure.text


@pytest.mark.parametrize(
    ("reason", "expected"),
    [
        ("ProgrammingError: no function f\nLINE 1: SELECT f('sesame')", "ProgrammingError: no function f"),
        ("IntegrityError: violates c\nDETAIL:  Failing row contains (sesame).", "IntegrityError: violates c"),
        ('DataError: invalid input syntax for type integer: "sesame"', "DataError: …"),
        ("Could not decode to UTF-8 column 'v' with text 'sesame'", "Could not decode to UTF-8 column 'v' with text …"),
    ],
)
def test_an_entry_that_the_database_rejects_is_reported_without_its_values(reason, expected):
    assert str(Held(7, b"", Unexplained("", None, reason, is_refusal=True))) == expected
