"""LogLinkMixin links an object's page to its entries in the Log, for those who may see them."""

import subprocess
import sys
import types

import pytest
from django.contrib.auth.models import Permission, User
from django.urls import path

from demo_site.bank.models import Account

PERMISSIONS = {"raftlog.view_cluster", "raftlog.view_log", "bank.view_account", "bank.add_account"}
OWN_TEMPLATE = """{% extends "admin/change_form.html" %}{% block object-tools-items %}<li>Own tool</li>{% endblock %}"""


@pytest.fixture
def page_of(with_admin, db, settings, rf, tmp_path):
    """Return a function that renders an object's page, or the page that adds one, on a site named "staff"."""
    from django.contrib import admin

    from raftlog.admin.mixins import LogLinkMixin
    from raftlog.admin.site import ClusterAdmin
    from raftlog.models import Cluster

    (tmp_path / "own.html").write_text(OWN_TEMPLATE)
    settings.TEMPLATES = [settings.TEMPLATES[0] | {"DIRS": [tmp_path]}]
    settings.STATIC_URL = "/static/"

    def render(obj, permissions=PERMISSIONS, *, has_log=True, **options):
        site, model = admin.AdminSite(name="staff"), type(obj)
        site.register(model, type("Linked", (LogLinkMixin, admin.ModelAdmin), options))
        if has_log:
            site.register(Cluster, ClusterAdmin)
        urls = types.ModuleType("urls")
        urls.urlpatterns = [path("admin/", admin.AdminSite().urls), path("staff/", site.urls)]
        settings.ROOT_URLCONF = urls
        request = rf.get("/")
        request.user = User(is_staff=True)
        request.user.has_perm = permissions.__contains__
        request.user.has_module_perms = lambda label: False
        return site.get_model_admin(model).changeform_view(request, obj.pk and str(obj.pk)).render().text

    return render


@pytest.fixture
def account(db):
    return Account.objects.create(pk=1234, name="Zoe", balance=0, paid_in=0)


@pytest.mark.parametrize(("template", "tool"), [(None, "History"), ("own.html", "Own tool")])
def test_the_link_is_added_to_the_tools_of_the_pages_own_template(page_of, account, template, tool):
    page = page_of(account, change_form_template=template)
    assert 'href="/staff/raftlog/cluster/log/?model=bank.account&amp;object=1234"' in page
    assert tool in page


@pytest.mark.parametrize("missing", ["raftlog.view_cluster", "raftlog.view_log"])
def test_the_link_needs_the_permissions_of_the_log(page_of, account, missing):
    assert "Log entries" not in page_of(account, PERMISSIONS - {missing})


def test_there_is_no_link_if_the_log_would_show_nothing(page_of, account, monkeypatch):
    assert "Log entries" not in page_of(Account())
    assert "Log entries" not in page_of(account, has_log=False)
    # This ModelAdmin shows the page to staff who lack the model's permission.
    assert "Log entries" not in page_of(Permission.objects.first(), has_view_permission=lambda *_: True)
    monkeypatch.setattr("raftlog.admin.mixins.current_settings", lambda: types.SimpleNamespace(database="replicated"))
    assert "Log entries" not in page_of(account)


@pytest.mark.slow
def test_importing_the_mixin_imports_nothing_else_of_raftlog():
    code = """
import sys, django
from django.conf import settings
settings.configure(INSTALLED_APPS=["django.contrib.contenttypes"])
django.setup()
import raftlog.admin
before = set(sys.modules)
import raftlog.admin.mixins
print(*(name for name in set(sys.modules) - before if name.startswith("raftlog")))
"""
    assert subprocess.check_output([sys.executable, "-c", code], text=True).split() == ["raftlog.admin.mixins"]
