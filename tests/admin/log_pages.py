"""Renders the Log page and the page of an entry for a log that a test has made up."""

import contextlib
import html
import re
from types import ModuleType, SimpleNamespace

import msgspec
import pytest
from django.urls import path, resolve

from raftlog.apply.failures import Failure
from raftlog.apply.metadata.rejections import Rejections
from raftlog.apply.transactions.write_set import FORMAT, CallGroup, CallRecord, EndOfCall, WriteSet, encode_write_set
from raftlog.commands.failures import encode_failure
from raftlog.commands.values import codec
from raftlog.operations.inspection.entries import Columns
from raftlog.operations.inspection.requests import AppliedEntries
from raftlog.raft.consensus.entries import COMMAND, TRANSACTION, EntryBatch, Run, client_payload
from raftlog.raft.server.ports import APPLIED, FAILED
from tests.management.raft.log_output import SESSION, START

URL = "/admin/raftlog/cluster/log/"
COLUMNS = {
    "bank_account": ["id", "name"],
    "bank_note": ["id", "text"],
    "django_session": ["session_key", "session_data"],
    "auth_user": ["id", "password", "username"],
    "auth_group_permissions": ["id", "group_id"],
    "raftlog_idempotencykey": ["id", "result"],
    "without_a_model": ["id", "value"],
}
ACCOUNT, NOTE, DJANGO_SESSION, USER, RELATION, KEY, RAW = range(len(COLUMNS))


def entry(*steps, actor=None, calls=(), kind=TRANSACTION, flags=0):
    tables = [(name, b"") for name in COLUMNS]
    group = CallGroup(1, list(calls)) if calls else None
    write_set = WriteSet(FORMAT, 0, flags, tables, list(steps), [], [], group=group, actor=actor)
    return client_payload(kind, SESSION, 1, 0, encode_write_set(write_set))


def record(name, arguments, result=None, actor=None, session=b"c" * 16):
    """`result` is a value, an exception or a Failure."""
    header = client_payload(COMMAND, session, 1, 0, b"")
    body = codec.encode_command(name, arguments, context=actor and {"actor": [actor.user, actor.request_id]})
    if isinstance(result, Exception):
        return CallRecord(header, name, body, FAILED, encode_failure(result))
    if isinstance(result, Failure):
        return CallRecord(header, name, body, FAILED, msgspec.msgpack.encode(result))
    return CallRecord(header, name, body, APPLIED, codec.encode(result))


def call(name, arguments, *steps, **options):
    """The entry of a single call."""
    return entry(*steps, EndOfCall(0), calls=[record(name, arguments, **options)])


def text_of(markup):
    return " ".join(html.unescape(re.sub(r"<[^>]+>", " ", markup)).split())


class LogPages:
    """A node's log from index 1 on, and the admin site that shows it."""

    first_index = 1

    def __init__(self, factory):
        self.payloads = []
        self.rejected = {}  # the reasons, by index
        self.first_keys = {}  # of the insert fast path, by index
        self.remembered = []  # the node's recent outcomes, as (index, key, status, result)
        self.knows_columns = True
        self._factory = factory

    @property
    def last_index(self):
        return len(self.payloads)

    commit_index = last_index

    def read(self, first, last):
        payloads = self.payloads[first - 1 : last]
        return EntryBatch(first, [Run(len(payloads), 1, START if last > 1 else 0)], payloads)

    def close(self):
        pass

    def columns(self, table, digest):
        return Columns(COLUMNS[table], [0]) if self.knows_columns else None

    def rejections(self, first, last):
        return Rejections("", self.last_index, 1, self.rejected, self.first_keys)

    def get(self, rest="", permissions=None):
        """Request a page as staff with these permissions besides those of the page, or as a superuser."""
        return self.get_with(rest, permissions and ["raftlog.view_cluster", "raftlog.view_log", *permissions])

    def get_with(self, rest, permissions):
        request = self._factory.get(URL + rest)
        request.user = SimpleNamespace(
            is_active=True,
            is_staff=True,
            is_superuser=permissions is None,
            has_perm=lambda name: permissions is None or name in permissions,
            has_module_perms=lambda label: False,
        )
        match = resolve(request.path)
        return match.func(request, **match.kwargs)

    def markup(self, rest="", permissions=None):
        return self.get(rest, permissions).content.decode()

    def rows(self, rest="", permissions=None):
        """The text of each row of the page's last table."""
        body = self.markup(rest, permissions).rpartition("<tbody>")[2].partition("</tbody>")[0]
        return [text_of(row) for row in re.findall(r"<tr.*?</tr>", body, re.DOTALL)]

    def indices(self, query="", permissions=None):
        return [each["index"] for each in self.get(f"?{query}", permissions).context_data["entries"]]


@pytest.fixture
def pages(with_admin, db, settings, rf, monkeypatch):
    from django.contrib import admin
    from django.contrib.auth.models import Group, User

    from demo_site.bank.models import Account
    from raftlog.admin import log_entry, log_reader
    from raftlog.admin.site import ClusterAdmin
    from raftlog.models import Cluster

    # The Log asks every site, and those of earlier tests remain until they are garbage collected.
    others = {each for each in admin.sites.all_sites if each != admin.site}
    admin.sites.all_sites.difference_update(others)
    site = admin.AdminSite()
    site.register([Account, Group, User])
    site.register(Cluster, ClusterAdmin)
    urls = ModuleType("log_pages_urls")
    urls.urlpatterns = [path("admin/", site.urls)]
    settings.ROOT_URLCONF, settings.STATIC_URL = urls, "/static/"

    made = LogPages(rf)
    made.site = site
    monkeypatch.setattr("raftlog.admin.log.SEARCH_TIME", 60)  # or a busy machine would end a page early
    monkeypatch.setattr("raftlog.admin.site.catch_up_if_possible", lambda: None)
    monkeypatch.setattr(log_reader, "open_source", lambda settings, node_id, directory: made)
    monkeypatch.setattr(log_reader, "columns_of", lambda database: contextlib.nullcontext(made.columns))
    monkeypatch.setattr(log_reader, "rejections_of", lambda settings, source: made.rejections)
    monkeypatch.setattr(log_entry, "send", lambda *_, timeout: AppliedEntries([], made.remembered))
    yield made
    admin.sites.all_sites.discard(site)
    admin.sites.all_sites.update(others)


@pytest.fixture
def register(pages, settings):
    """Return a function that gives a model a ModelAdmin with these attributes, by default on the site of the Log."""
    from django.contrib import admin

    sites = {pages.site}
    registered = []

    def add(model, site=pages.site, **attributes):
        if site.is_registered(model):
            site.unregister(model)
        site.register(model, type("ProjectAdmin", (admin.ModelAdmin,), attributes))
        registered.append((site, model))
        sites.add(site)
        urls = ModuleType("log_pages_urls")
        urls.urlpatterns = [path(f"{each.name}/", each.urls) for each in sites]
        settings.ROOT_URLCONF = urls

    yield add
    for site, model in set(registered):  # Django knows every site until it is garbage-collected
        site.unregister(model)
