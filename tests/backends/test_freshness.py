"""Which statements wait for the leader to confirm that this host is up to date (rule: fresh reads).

The tests use one real state machine without Raft, which counts the confirmations.
"""

import math
from concurrent.futures import ThreadPoolExecutor

import pytest
from django.core.management.base import BaseCommand
from django.db import OperationalError, close_old_connections, connection, connections, transaction
from django.db.backends.signals import connection_created
from django.db.migrations.loader import MigrationLoader
from django.http import HttpResponse
from django.test import Client, RequestFactory, override_settings
from django.urls import path

import raftlog
from raftlog.admin.site import despite_outage
from raftlog.client.effects import Effects
from raftlog.exceptions.database import TransactionNotProposed
from raftlog.raft.server.lease_page import ReadLease
from raftlog.raft.server.table_marks import ANY_ROWS
from raftlog.utils import clock
from tests.backends import postgresql
from tests.client.notes import Note, add_note
from tests.client.one_node import one_node, sqlite_settings
from tests.marks import POSTGRESQL, VENDORS

NO_LEADER = (0, "no leader confirmed its leadership in time")


def counts_notes(get_response):
    def middleware(request):
        if "early" in request.GET:
            Note.objects.count()
        return get_response(request)

    return middleware


urlpatterns = [path("", lambda request: HttpResponse(str(Note.objects.count())))]


@pytest.fixture
def now(monkeypatch):
    """A clock that stands still until a test moves it."""
    now = [clock.monotonic()]
    monkeypatch.setattr("raftlog.utils.clock.monotonic", lambda: now[0])
    return now


@pytest.fixture(params=VENDORS)
def node(request, tmp_path, django_db_blocker, now):
    database = postgresql.settings(0) if request.param == "postgresql" else sqlite_settings(tmp_path)
    database |= {"CONN_MAX_AGE": None, "CONN_HEALTH_CHECKS": True}
    with django_db_blocker.unblock(), one_node(database, Note) as made:
        close_old_connections()
        Note.objects.count()
        made.reads = 0
        yield made


def read_twice():
    return Note.objects.count(), Note.objects.count()


def test_without_a_lease_every_query_outside_a_transaction_waits(node):
    read_twice()
    assert node.reads == 2
    close_old_connections()
    connection.close()
    connection.ensure_connection()
    assert node.reads == 2


def test_a_receiver_of_connection_created_waits_for_its_queries_but_not_for_its_settings(node):
    counts = []

    def configure(connection, **_):
        connection.cursor().execute("PRAGMA cache_size = 99" if connection.vendor == "sqlite" else "SET work_mem = 99")
        assert node.reads == 0
        counts.append(Note.objects.count())

    connection.close()
    connection_created.connect(configure)
    try:
        confirms, node.confirms = node.confirms, lambda: NO_LEADER
        with pytest.raises(raftlog.exceptions.ReadNotConfirmed):
            connection.ensure_connection()
        node.confirms, node.reads = confirms, 0
        connection.ensure_connection()  # the first connection was not set up, so this is another
    finally:
        connection_created.disconnect(configure)
    assert (counts, node.reads) == ([0], 1)


def test_with_a_lease_no_query_waits_in_any_thread(node):
    node.read_lease = lambda: ReadLease(until=math.inf)
    read_twice()
    with ThreadPoolExecutor(1) as pool:
        pool.submit(read_twice).result()
        pool.submit(connections.close_all).result()
    assert node.reads == 0


@pytest.mark.parametrize("node", ["sqlite"], indirect=True)
@pytest.mark.parametrize(("marks", "reads"), [(0, 0), (ANY_ROWS, 1)])
def test_a_transaction_waits_once_if_any_table_is_marked(node, marks, reads):
    """Its snapshot must be fresh for the tables of its later queries too."""
    node.read_lease = lambda: ReadLease(math.inf, marks)
    with transaction.atomic():
        read_twice()
    assert node.reads == reads


@pytest.mark.parametrize("node", ["sqlite"], indirect=True)
def test_a_granted_write_lock_counts_as_a_confirmation(node):
    close_old_connections()
    with transaction.atomic():
        Note.objects.update(text="x")
        read_twice()
    assert (bool(node.write_locks), node.reads) == (True, 0)


@pytest.mark.parametrize("node", ["sqlite"], indirect=True)
def test_an_optimistic_transaction_that_starts_with_a_write_sees_earlier_commits(node):
    def commit_elsewhere():
        with ThreadPoolExecutor() as pool:
            pool.submit(add_note.propose, text="late").result()
        return node.machine.last_applied, ""

    node.confirms = commit_elsewhere
    with Effects(), transaction.atomic():
        assert Note.objects.filter(text="late").update(text="seen") == 1


def test_a_later_query_fails_at_once_when_its_host_has_neither_a_lease_nor_a_leader(node):
    Note.objects.count()
    node.confirms = lambda: NO_LEADER
    with pytest.raises(OperationalError, match=r"no leader confirmed .* max_staleness"):
        Note.objects.count()


@pytest.mark.parametrize("node", ["sqlite"], indirect=True)
def test_a_transaction_keeps_its_snapshot_without_a_leader(node, now):
    with transaction.atomic():
        Note.objects.count()
        node.confirms = lambda: NO_LEADER
        now[0] += 5
        read_twice()


def test_a_failed_confirmation_is_asked_for_again(node):
    node.unavailable = True
    close_old_connections()
    for _ in range(2):
        with pytest.raises(raftlog.exceptions.ReadNotConfirmed, match="the node is not there"):
            Note.objects.count()
    with (
        pytest.raises(TransactionNotProposed, match="the node is not there"),
        Effects(),
        transaction.atomic(),
    ):
        Note.objects.filter(text="none").update(text="x")
    node.unavailable = False
    assert read_twice() == (0, 0)


def test_an_unfinished_query_does_not_make_a_transaction_stale(node):
    for number in range(5):
        add_note.propose(text=str(number))
    notes = Note.objects.order_by("pk").iterator(chunk_size=2)
    next(notes)
    add_note.propose(text="new")
    with transaction.atomic():
        assert Note.objects.filter(text="new").exists()
    assert [note.text for note in notes] == list("1234")


@pytest.mark.parametrize("node", ["sqlite"], indirect=True)
def test_max_staleness_relaxes_transactions_and_connections_in_its_block_only(node, now):
    node.confirms = lambda: NO_LEADER
    now[0] += 5
    with raftlog.max_staleness(30):
        connection.close()
        with transaction.atomic():
            read_twice()
        now[0] += 30
        with pytest.raises(raftlog.exceptions.TooStale, match="more than 30 s behind"):
            Note.objects.count()
    node.unavailable = True
    with raftlog.max_staleness(math.inf):
        read_twice()
    with pytest.raises(raftlog.exceptions.ReadNotConfirmed):
        Note.objects.count()


def test_max_staleness_counts_from_the_last_query_that_a_lease_has_confirmed(node, now):
    now[0] += 100
    node.read_lease = lambda: ReadLease(until=math.inf)
    Note.objects.count()
    node.read_lease, node.confirms = lambda: None, lambda: NO_LEADER
    now[0] += 5
    with raftlog.max_staleness(30):
        assert read_twice() == (0, 0)


@override_settings(RAFTLOG={"MAX_STALENESS": math.inf})
@pytest.mark.parametrize("node", ["sqlite"], indirect=True)
def test_a_site_can_prefer_local_reads(node):
    node.unavailable = True
    close_old_connections()
    with transaction.atomic():
        read_twice()
    node.unavailable = False
    with raftlog.linearizable():
        assert node.reads == 1
        read_twice()
        assert node.reads == 3


@pytest.mark.parametrize("node", ["sqlite"], indirect=True)
def test_foreign_keys_are_switched_on_again_after_a_migration_although_there_is_no_leader(node):
    node.confirms = lambda: NO_LEADER
    close_old_connections()
    connection.enable_constraint_checking()
    assert node.reads == 0


@pytest.mark.parametrize("query", ["", "?early"])
@override_settings(
    ROOT_URLCONF=__name__,
    ALLOWED_HOSTS=["*"],
    MIDDLEWARE=["raftlog.middleware.RetryConflictsMiddleware", f"{__name__}.counts_notes"],
)
def test_the_middleware_answers_503_instead_of_stale_rows(node, query):
    node.confirms = lambda: NO_LEADER
    close_old_connections()
    response = Client(raise_request_exception=False).get(f"/{query}")
    assert (response.status_code, response["Retry-After"]) == (503, "1")


def test_the_checks_before_a_management_command_need_no_node(node):
    node.unavailable = True
    connection.close()
    MigrationLoader(None).check_consistent_history(connection)
    BaseCommand().check_migrations()
    BaseCommand().check(databases=["default"], tags=["database"], fail_level=100)
    with pytest.raises(raftlog.exceptions.ReadNotConfirmed):
        MigrationLoader(connection)  # as `migrate` does


def test_the_cluster_pages_find_their_user_without_a_leader(node):
    request = RequestFactory().get("/", REMOTE_ADDR="10.0.0.9")
    page = despite_outage(lambda request: HttpResponse(str(Note.objects.count())))
    assert (page(request).content, node.reads) == (b"0", 1)
    node.confirms = lambda: NO_LEADER
    close_old_connections()
    assert page(request).content == b"0"


@pytest.mark.parametrize("node", [POSTGRESQL], indirect=True)
def test_on_postgresql_max_staleness_applies_only_outside_transactions(node, now):
    node.confirms = lambda: NO_LEADER
    now[0] += 5
    with raftlog.max_staleness(30):
        read_twice()
        with pytest.raises(raftlog.exceptions.ReadNotConfirmed), transaction.atomic():
            read_twice()
