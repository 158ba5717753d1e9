"""A system check fails unless the routers send every replicated model to the replicated database."""

from types import SimpleNamespace

import pytest
from django.contrib.auth.models import User
from django.db import models
from django.test.utils import isolate_apps

from raftlog.conf import current_settings
from raftlog.contrib.beside_default.checks import routing
from raftlog.models import ReplicatedModel, ScheduledCall
from raftlog.routers import ReplicatedRouter


class OwnRouter:
    """Gives these answers for all models, or only for the one with the name `only`."""

    def __init__(self, read=None, write=None, migrate=None, only=None):
        self.read, self.write, self.migrate, self.only = read, write, migrate, only

    def db_for_read(self, model, **hints):
        return self.read if self.only in (None, model._meta.model_name) else None

    def db_for_write(self, model, **hints):
        return self.write if self.only in (None, model._meta.model_name) else None

    def allow_migrate(self, db, app_label, **hints):
        return self.migrate and db == self.migrate


class WithPackages(ReplicatedRouter):
    app_labels = {"auth", "django_cache"}


@pytest.fixture
def problems(settings, monkeypatch):
    with isolate_apps("tests"):

        class Flag(ReplicatedModel):
            related = models.ManyToManyField("self")

            class Meta:
                app_label = "shop"

    shop = SimpleNamespace(name="shop", label="shop", models={"flag": Flag}, get_models=lambda: [Flag])

    def find(routers, alias="replicated"):
        settings.RAFTLOG, settings.DATABASE_ROUTERS = {"DATABASE": alias}, routers
        with monkeypatch.context() as patched:
            databases = {name: {"ENGINE": ""} for name in ("default", "replicated", "replica")}
            patched.setattr(routing.connections, "settings", databases)
            patched.setitem(routing.apps.app_configs, "shop", shop)
            patched.setattr(routing.apps, "get_models", lambda **_: [ScheduledCall, Flag, Flag.related.through, User])
            messages = list(routing.check_routers(current_settings()))
        assert all(message.id == "raftlog.E033" and message.is_serious() for message in messages)
        return [message.msg.replace(f" must be in DATABASES[{alias!r}], but would", ":") for message in messages]

    return find


ALL = "shop.Flag, shop.Flag_related, raftlog.ScheduledCall"


@pytest.mark.parametrize(
    ("routers", "expected"),
    [
        ([], f"{ALL}: be written to 'default'."),
        ([OwnRouter(migrate="replicated")], f"{ALL}: be written to 'default'."),
        ([OwnRouter("replica", "default"), ReplicatedRouter()], f"{ALL}: be written to 'default'."),
        ([OwnRouter(read="replica"), ReplicatedRouter()], f"{ALL}: be read from 'replica'."),
        (
            [OwnRouter(migrate="default"), ReplicatedRouter()],
            "shop.Flag, raftlog.ScheduledCall: not be migrated there.",
        ),
        (
            [OwnRouter(read="default", only="flag_related"), WithPackages()],
            "shop.Flag_related: be read from 'default'.",
        ),
        ([OwnRouter(write="default", only="user"), WithPackages()], "auth.User: be written to 'default'."),
        (
            [OwnRouter(write="default", only="cacheentry"), WithPackages()],
            "django_cache.CacheEntry: be written to 'default'.",
        ),
    ],
)
def test_a_replicated_model_that_would_go_elsewhere_is_an_error(problems, routers, expected):
    assert problems(routers) == [expected]


@pytest.mark.parametrize("first", [ReplicatedRouter(), WithPackages()])
def test_any_router_may_follow_that_of_raftlog(problems, first):
    assert problems([first, OwnRouter("replica", "default", "default")]) == []


def test_a_replicated_default_needs_no_router_and_may_have_read_replicas(problems):
    assert problems([], "default") == []
    assert problems([OwnRouter("replica", "default")], "default") == []
    assert problems([OwnRouter(write="replica")], "default") == [f"{ALL}: be written to 'replica'."]


@pytest.mark.parametrize(
    ("labels", "hint"),
    [
        ({"django.contrib.auth"}, "Use 'auth'."),
        ({"django.contrib.auth.apps.AuthConfig"}, "Use 'auth'."),
        ({"Auth "}, "Use 'auth'."),
        ({"contenttype"}, "Use 'contenttypes'."),
        ({"vendor.billing"}, "Use the last part of the app's name."),
        ("auth", "Use a set, such as {'auth'}."),
        ({"auth", "django_cache", "not_installed_here"}, None),
    ],
)
def test_a_listed_app_is_matched_or_reported(settings, labels, hint):
    settings.DATABASE_ROUTERS = [type("Router", (ReplicatedRouter,), {"app_labels": labels})()]
    assert [message.hint for message in routing._check_app_labels()] == [hint] * bool(hint)
