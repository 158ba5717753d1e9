"""A request is named by its URL pattern wherever raftlog reports it, because its path may be a secret."""

import sys
from unittest.mock import Mock

import pytest
from django.conf.urls.i18n import i18n_patterns
from django.urls import clear_url_caches, get_resolver, include, path, re_path, register_converter, set_urlconf
from django.urls.converters import StringConverter

from raftlog.apply.metadata.sessions import this_program
from raftlog.client import in_flight, waits
from raftlog.client.request_name import request_name
from raftlog.exceptions.proposals import NoLeader


class Querying(StringConverter):
    def to_python(self, value):
        raise AssertionError("a converter may query the database, so naming a request must not call it")


def view(request, **parts):
    raise NoLeader("no leader")


register_converter(Querying, "raftlog_querying")
urlpatterns = [
    path("accounts/", include([path("login/", view), path("reset/<token>/", view)])),
    path("orders/<raftlog_querying:order>/", view),
    re_path(r"^invite/(?P<code>\w+)/$", view),
    *i18n_patterns(path("share/<key>/", view)),
]


@pytest.fixture(autouse=True)
def urls(settings):
    settings.ROOT_URLCONF = __name__
    assert get_resolver().url_patterns


@pytest.mark.parametrize(
    ("path_info", "expected"),
    [
        ("/accounts/login/", "/accounts/login/"),
        ("/accounts/reset/sesame/", "/accounts/reset/<token>/"),
        ("/orders/sesame/", "/orders/<raftlog_querying:order>/"),
        ("/invite/sesame/", r"/invite/(?P<code>\w+)/"),
        ("/de/share/sesame/", "/<language>/share/<key>/"),
        ("/accounts/reset/sesame", "(no URL pattern)"),
        ("/é\n", "(no URL pattern)"),
    ],
)
def test_a_request_is_named_by_its_pattern(path_info, expected):
    assert request_name("GET", path_info) == f"GET {expected}"


@pytest.mark.parametrize(
    "signal",
    [
        {"environ": {"REQUEST_METHOD": "GET", "PATH_INFO": "/accounts/reset/sesame/", "QUERY_STRING": "a=sesame"}},
        {"scope": {"method": "GET", "path": "/accounts/reset/sesame/", "query_string": b"a=sesame"}},
        {"scope": {"method": "GET", "path": "/shop/accounts/reset/sesame/", "root_path": "/shop"}},
    ],
)
def test_the_owner_of_a_wait_or_a_lock_has_the_pattern_and_not_the_path(signal):
    in_flight._begin(**signal)
    try:
        assert waits.owner().startswith("GET /accounts/reset/<token>/ in ")
    finally:
        in_flight._end()
    assert "GET" not in waits.owner()


def test_the_urlconf_that_a_middleware_has_chosen_is_used():
    other = (path("accounts/reset/<other>/", view),)
    assert get_resolver(other).url_patterns
    in_flight._begin(scope={"method": "GET", "path": "/accounts/reset/sesame/"})
    try:
        assert "<token>" in waits.owner()
        set_urlconf(other)
        assert "<other>" in waits.owner()
    finally:
        set_urlconf(None)
        in_flight._end()


def test_naming_a_request_does_not_load_the_urlconf():
    clear_url_caches()
    assert request_name("GET", "/accounts/login/") == "GET (no URL pattern)"


def test_a_refused_request_is_logged_without_its_path(settings, client, caplog):
    settings.MIDDLEWARE = ["raftlog.middleware.ServiceUnavailableMiddleware"]
    assert client.get("/accounts/reset/sesame/").status_code == 503
    [record] = [each for each in caplog.records if each.name.startswith("raftlog.")]
    assert record.raftlog_about == "GET /accounts/reset/<token>/"
    assert "sesame" not in str(vars(record))


@pytest.mark.parametrize(
    ("argv", "expected"),
    [
        ("manage.py shell -c sesame", "manage.py shell"),
        ("manage.py raft lock sesame", "manage.py raft lock"),
        ("import.py sesame", "import.py"),
    ],
)
def test_a_process_is_named_without_its_arguments(monkeypatch, argv, expected):
    monkeypatch.setattr(sys, "argv", argv.split())
    assert this_program().startswith(f"{expected} (process ")


def test_the_program_is_described_once_for_each_process(monkeypatch):
    monkeypatch.setattr("sys.argv", ["described-once.py"])
    monkeypatch.setattr("socket.gethostname", gethostname := Mock(return_value="web-1"))
    assert this_program() == this_program()
    assert gethostname.call_count == 1
    monkeypatch.setattr("os.getpid", lambda: 4711)
    assert this_program() == "described-once.py (process 4711) on web-1"
