"""A project cannot start with a middleware that cannot be loaded, or with commands that would lose their tenant."""

import sys
import types
from contextlib import nullcontext

import pytest

import raftlog
from raftlog import conf
from raftlog.checks import command_middleware
from raftlog.commands.registry import Registry
from tests.apply.warehouse.commands import add_item


class Nameless(raftlog.CommandMiddleware):
    def capture(self):
        return None

    def wrap(self, value, context):
        return nullcontext()


class Audit(Nameless):
    name = "audit"
    required = True


class Tenant(Audit):
    def key_namespace(self):
        return "north"


class OptionalTenant(Tenant):
    required = False


@pytest.fixture
def messages(settings):
    def check(*names):
        paths = [name if "." in name else f"{__name__}.{name}" for name in names]
        settings.RAFTLOG = {"COMMAND_MIDDLEWARE": paths}
        return "".join(f"{each.id} {each.msg}" for each in command_middleware.check_command_middleware())

    return check


def test_a_middleware_that_cannot_be_loaded_is_an_error(messages):
    assert messages("Audit") == ""
    assert messages("Missing").startswith("raftlog.E026")
    assert "is not a subclass" in messages("raftlog.middleware.ActorMiddleware")
    assert "cannot be instantiated" in messages("raftlog.CommandMiddleware")
    assert "has no name" in messages("Nameless")
    assert "is taken" in messages("Audit", "Tenant")


@pytest.mark.parametrize("value", ["shop.Tenant", [Tenant]])
def test_the_setting_is_a_list_of_paths(value):
    assert [problem.code for problem in conf.find_problems({"COMMAND_MIDDLEWARE": value})] == ["E003"]


@pytest.mark.parts
def test_commands_and_a_tenant_package_need_a_middleware_for_tenants(messages, monkeypatch):
    from raftlog.contrib.locks.commands import force_release

    monkeypatch.setitem(sys.modules, "django_multitenant", types.ModuleType("django_multitenant"))
    monkeypatch.setattr(command_middleware, "registry", commands := Registry())
    commands.add(force_release)
    assert messages() == ""
    commands.add(add_item)
    for names in ([], ["Audit"], ["OptionalTenant"]):
        assert messages(*names).startswith("raftlog.E027")
    assert messages("Tenant") == ""


def test_raftlog_is_not_a_tenant_app(settings):
    settings.TENANT_APPS = ["shop", "raftlog"]
    assert [message.id for message in command_middleware.check_tenant_apps()] == ["raftlog.E028"]
