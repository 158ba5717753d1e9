"""The worker starts and ends a call, and its hooks, as Django does a request."""

import decimal
import sys
from contextvars import ContextVar
from unittest import mock

import pytest
from django.core.cache import caches
from django.core.cache.backends.locmem import LocMemCache
from django.db import connections, transaction
from django.test.utils import override_script_prefix
from django.urls import get_script_prefix, get_urlconf, path, reverse, set_urlconf

from raftlog.commands.failures import report_stopped
from raftlog.commands.running.request_cycle import run_like_request
from raftlog.exceptions import CommandFailed, CommandTimedOut
from tests.apply.warehouse.models import Item

urlpatterns = [path("receipt/", print, name="receipt")]


@pytest.fixture(params=["function", "hook"])
def in_worker(request, node, declare):
    """Return what a function returns in a command, or in a command's hook."""

    def run(function):
        results = []

        def record():
            results.append(function())

        declare(record if request.param == "function" else lambda: transaction.on_commit(record)).propose()
        node.settle()
        return results[0]

    return run


@pytest.fixture
def other(leader, tmp_path):
    """The settings of a second database."""
    options = {"ENGINE": "django.db.backends.sqlite3", "NAME": tmp_path / "other.sqlite3"}
    connections.settings["other"] = connections.configure_settings({"default": options})["default"]
    yield connections.settings["other"]
    leader.worker.call(lambda: connections["other"].close())
    del connections.settings["other"]


def connect():
    connections["other"].cursor().close()
    return connections["other"].connection


def test_the_script_prefix_is_that_of_the_settings(settings):
    settings.FORCE_SCRIPT_NAME = "/shop"
    assert run_like_request(get_script_prefix) == "/shop/"


@pytest.mark.parametrize("urlconf", [__name__, sys.modules[__name__]], ids=["name", "module"])
def test_reverse_has_the_script_prefix_and_the_urlconf_of_the_caller(in_worker, urlconf):
    set_urlconf(urlconf)
    try:
        with override_script_prefix("/shop"):
            assert in_worker(lambda: reverse("receipt")) == "/shop/receipt/"
    finally:
        set_urlconf(None)
    assert in_worker(lambda: (get_script_prefix(), get_urlconf())) == ("/", None)


def test_the_rounding_is_that_of_the_worker(node, in_worker):
    node.worker.call(lambda: decimal.setcontext(decimal.Context(rounding=decimal.ROUND_UP)))
    in_worker(lambda: setattr(decimal.getcontext(), "rounding", decimal.ROUND_DOWN))
    assert in_worker(lambda: decimal.getcontext().rounding) == decimal.ROUND_UP


def test_a_cache_backend_is_closed_and_reused_until_the_settings_change(in_worker, settings):
    with mock.patch.object(LocMemCache, "close") as close:
        first = in_worker(lambda: caches["default"])
    assert close.called
    assert in_worker(lambda: caches["default"]) is first
    settings.CACHES = dict(settings.CACHES)
    assert in_worker(lambda: caches["default"]) is not first


def test_a_cache_backend_that_cannot_be_closed_is_replaced(in_worker):
    with mock.patch.object(LocMemCache, "close", side_effect=OSError):
        first = in_worker(lambda: caches["default"])
    assert in_worker(lambda: caches["default"]) is not first


def test_a_cache_backend_has_one_user_at_a_time():
    run_like_request(lambda: caches["default"])
    assert run_like_request(lambda: caches["default"] is not run_like_request(lambda: caches["default"]))


def test_no_context_variable_reaches_the_next_call(in_worker):
    variable = ContextVar("variable", default="unset")
    in_worker(lambda: variable.set("set"))
    assert in_worker(variable.get) == "unset"


@pytest.mark.parametrize(("max_age", "expected"), [(0, 2), (None, 1)])
def test_conn_max_age_applies_to_each_call_of_a_group(caller, declare, other, max_age, expected):
    other["CONN_MAX_AGE"], used = max_age, set()
    command = declare(lambda: used.add(connect()))
    assert caller.together(caller.call(command), caller.call(command)) == [None, None]
    assert len(used) == expected


def test_a_connection_that_has_expired_since_the_last_call_is_replaced(leader, declare, other):
    other["CONN_MAX_AGE"], used = 3600, set()
    command = declare(lambda: used.add(connect()))
    command.propose()
    leader.worker.call(lambda: setattr(connections["other"], "close_at", 0))
    command.propose()
    assert len(used) == 2


def test_the_log_of_queries_does_not_grow(leader, declare, settings):
    settings.DEBUG = True
    command = declare(lambda: Item.objects.count() + len(connections["default"].queries))
    assert command.propose() == command.propose() > 0


def test_unexpected_exceptions_reach_sentry_and_the_log_even_if_sentry_fails(node, declare, monkeypatch, caplog):
    capture = mock.Mock(side_effect=OSError)
    monkeypatch.setitem(sys.modules, "sentry_sdk", mock.Mock(capture_exception=capture))
    with pytest.raises(IndexError):
        declare(lambda: [].pop(), raises=[IndexError]).propose()
    with pytest.raises(CommandFailed):
        declare(lambda: 1 / 0).propose()
    node.settle()
    declare(lambda: transaction.on_commit({}.popitem)).propose()
    node.settle()
    report_stopped("slow", CommandTimedOut, "was stopped", "its stack")
    captured = [call.args[0] for call in capture.call_args_list]
    assert [kind for kind, _, _ in captured] == [ZeroDivisionError, KeyError, CommandTimedOut]
    assert [record.exc_info for record in caplog.records if record.levelname == "ERROR"] == captured
    assert "its stack" in caplog.text


@pytest.mark.parametrize("has_savepoint", [False, True])
def test_an_iterator_that_outlives_its_failed_call_does_not_abort_another(caller, declare, has_savepoint):
    Item.objects.bulk_create(Item(name=name) for name in "abc")
    iterators = []  # like the variables of a traceback

    @declare
    def fail():
        with transaction.atomic(savepoint=has_savepoint):
            iterators.append(Item.objects.iterator(chunk_size=1))
            raise LookupError(next(iterators[0]).name)

    @declare
    def restock():
        iterators.clear()
        return Item.objects.update(stock=1)

    assert caller.together(caller.call(fail)) == ["LookupError"]
    assert restock.propose() == 3
