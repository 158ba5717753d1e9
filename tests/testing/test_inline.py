"""raft_inline: commands apply at once, in the test's own transaction, with the same results as through the log."""

import contextlib
import datetime
import decimal
import threading

import pytest
from asgiref.sync import async_to_sync
from django.core.exceptions import ImproperlyConfigured
from django.db import IntegrityError, connection, connections, transaction
from django.test import TestCase
from django.utils import timezone

import raftlog
from raftlog import command
from raftlog.client import propose
from raftlog.client.node_log import log_replaced
from raftlog.client.transaction_log import InlineLog
from raftlog.commands.registry import registry
from raftlog.exceptions import CommandFailed
from raftlog.exceptions.database import UniqueConflict
from raftlog.exceptions.proposals import NoLeader
from raftlog.models import Schedule, ScheduledCall
from raftlog.testing.django import RaftInlineMixin, RaftInlineTestCase
from raftlog.testing.inline import Inline
from tests.apply.conftest import default_database, make_tables, project_database  # noqa: F401
from tests.apply.warehouse.commands import OutOfStock, add_item, order, swallow, take
from tests.apply.warehouse.models import Item, Order
from tests.backends import postgresql
from tests.marks import VENDORS
from tests.processes.postgresql_databases import node_databases

pytestmark = pytest.mark.usefixtures("project_database")


@contextlib.contextmanager
def inline_in_a_test():
    """raft_inline inside the transaction that Django's TestCase opens for a test."""
    atomic = transaction.atomic()
    atomic._from_testcase = True
    with atomic, Inline() as inline:
        yield inline
        transaction.set_rollback(True)


@contextlib.contextmanager
def replicated_postgresql():
    with log_replaced("default", InlineLog()), default_database(postgresql.settings(8)):
        make_tables()
        yield


@pytest.fixture
def replicated_inline(replicated_sqlite):
    with replicated_sqlite(), inline_in_a_test() as inline:
        yield inline


@pytest.fixture(params=VENDORS)
def inline(request, replicated_sqlite, django_db_blocker):
    """raft_inline on each backend, as in a project's tests."""
    opened = replicated_sqlite if request.param == "sqlite" else replicated_postgresql
    with django_db_blocker.unblock(), opened(), inline_in_a_test() as inline:
        yield inline


@pytest.fixture
def new_command():
    made = []

    def declare(function, **options):
        made.append(command(name=f"tests.{function.__name__}", **options)(function))
        return made[-1]

    yield declare
    for one in made:
        registry.remove(one)


def test_a_proposed_command_is_applied_at_once_and_recorded(inline):
    key = add_item.propose(name="tea", stock=5)
    assert Item.objects.get(pk=key).stock == 5
    assert take.propose(name="tea", quantity=2) == 3
    first, second = inline.entries
    assert (first.command, first.arguments, first.result) == ("warehouse.add_item", {"name": "tea", "stock": 5}, key)
    assert (second.command, second.result, second.error) == ("warehouse.take", 3, None)
    assert raftlog.outcome(second.proposal_id) == 3


def test_a_failure_is_the_apply_result_and_undoes_the_commands_changes(inline, new_command):
    add_item.propose(name="tea", stock=1)
    with pytest.raises(OutOfStock, match="1 left"):
        take.propose(name="tea", quantity=2)
    with pytest.raises(IntegrityError):
        add_item.propose(name="tea")
    with pytest.raises(IntegrityError):
        order.propose(item_id=77, quantity=1)  # SQLite alone would check this foreign key only at the end
    assert swallow.propose(name="tea") == "swallowed"  # as in atomic()

    def half() -> None:
        Item.objects.create(name="half")
        raise KeyError("no")

    with pytest.raises(raftlog.exceptions.CommandFailed, match="KeyError"):
        new_command(half).propose()

    def unreplicable() -> object:
        return object()

    with pytest.raises(raftlog.exceptions.CommandFailed, match="cannot be replicated"):
        new_command(unreplicable).propose()
    assert list(Item.objects.values_list("name", flat=True)) == ["tea"]
    assert not Order.objects.exists()
    assert isinstance(inline.entries[1].error, OutOfStock)


def test_a_transaction_of_the_projects_own_is_refused_as_in_production(inline):
    with transaction.atomic(), pytest.raises(raftlog.exceptions.InsideTransaction):
        add_item.propose(name="tea")
    with pytest.raises(raftlog.exceptions.InvalidArguments):
        add_item.propose(nome="tea")
    assert inline.entries == []


def test_linearizable_reads_work_without_a_node(inline):
    add_item.propose(name="tea")
    with raftlog.linearizable():
        assert Item.objects.get().name == "tea"
    with transaction.atomic(), pytest.raises(raftlog.exceptions.InsideTransaction), raftlog.linearizable():
        pass


def test_log_time_stands_still_until_the_test_travels(inline, new_command):
    seen = []

    def look(context) -> None:
        seen.append(context.now)

    look = new_command(look, takes_context=True)
    look.propose()
    look.propose()
    assert inline.travel(3600) == seen[0] + datetime.timedelta(hours=1)
    look.propose()
    assert seen == [inline.now - datetime.timedelta(hours=1)] * 2 + [inline.now]
    with pytest.raises(ValueError, match="never goes back"):
        inline.travel(-1)


def test_the_hooks_of_a_command_run_after_it(inline, new_command):
    order_of = []

    def notify() -> None:
        transaction.on_commit(lambda: order_of.append("hook"))
        order_of.append("command")

    transaction.on_commit(lambda: order_of.append("the test's own"))
    new_command(notify).propose()
    assert order_of == ["command", "hook"]


def test_hooks_may_write_and_propose_and_one_that_fails_is_only_logged(inline, new_command, caplog):
    def restock() -> None:
        transaction.on_commit(lambda: 1 / 0)
        transaction.on_commit(lambda: Item.objects.create(name="milk"))
        transaction.on_commit(lambda: add_item.propose(name="tea"))

    new_command(restock).propose()
    assert sorted(Item.objects.values_list("name", flat=True)) == ["milk", "tea"]
    assert [type(record.exc_info[1]) for record in caplog.records if record.exc_info] == [ZeroDivisionError]


def test_a_command_and_its_hooks_see_nothing_of_the_callers_thread(inline, new_command):
    request, seen, wrapped = threading.local(), [], []

    def note() -> None:
        seen.append((getattr(request, "user", None), decimal.getcontext().prec, Item.objects.count()))
        request.user = "left behind"

    def note_twice() -> None:
        note()
        transaction.on_commit(note)

    def wrapper(execute, sql, *arguments):
        wrapped.append(sql)
        return execute(sql, *arguments)

    Item.objects.create(name="tea")
    request.user = "ann"
    with decimal.localcontext(prec=3), connection.execute_wrapper(wrapper):
        new_command(note_twice).propose()
        Item.objects.count()
    assert seen == [(None, 28, 1)] * 2
    assert (request.user, len(wrapped)) == ("ann", 1)


def on_other(sql: str) -> list | None:
    with connections["other"].cursor() as cursor:
        cursor.execute(sql)
        return cursor.fetchall() if cursor.description else None


@pytest.fixture
def other(inline, tmp_path):
    """A stock database beside the replicated one, of the same vendor."""
    with contextlib.ExitStack() as stack:
        options = {"ENGINE": "django.db.backends.sqlite3", "NAME": tmp_path / "other.sqlite3"}
        if connection.vendor == "postgresql":
            server, prefix = stack.enter_context(node_databases())
            options = server | {"ENGINE": "django.db.backends.postgresql", "NAME": f"{prefix}_a"}
        connections.settings["other"] = connections.configure_settings({"default": options})["default"]
        on_other("CREATE TABLE customer (id integer PRIMARY KEY)")
        on_other("CREATE TABLE customer_plan (id integer)")
        on_other("CREATE VIEW everyone AS SELECT id FROM customer")
        yield
        connections["other"].close()
        del connections["other"], connections.settings["other"]


@pytest.fixture
def other_in_a_test(other):
    atomic = transaction.atomic("other")
    atomic._from_testcase = True
    with atomic:
        yield


def test_a_command_with_its_own_connection_misses_uncommitted_rows(other, new_command):
    on_other("INSERT INTO customer VALUES (1)")
    with transaction.atomic("other"):
        on_other("INSERT INTO customer VALUES (2)")
        assert new_command(on_other).propose("SELECT id FROM customer") == [(1,)]


def test_a_command_on_the_tests_connection_fails_if_it_could_see_uncommitted_rows(other_in_a_test, new_command):
    def read(table: str) -> list | None:
        with contextlib.suppress(Exception), transaction.atomic("other"):
            return on_other(f"SELECT count(*) FROM {table}")

    @transaction.atomic("other")
    def view(committed):
        assert read.propose("customer") == [(committed,)]
        on_other(f"INSERT INTO customer VALUES ({committed})")
        assert read.propose("customer_plan") == [(0,)]
        for table in ("customer", "everyone"):
            with pytest.raises(raftlog.exceptions.CommandFailed, match=r"'other'.* uncommitted changes to customer\."):
                read.propose(table)

    read = new_command(read)
    on_other("INSERT INTO customer VALUES (0)")
    view(1)
    view(2)


def test_uncommitted_changes_of_a_cascade_are_not_read_either(other_in_a_test, new_command):
    on_other("CREATE TABLE address (owner integer REFERENCES customer ON DELETE CASCADE)")
    with transaction.atomic("other"):
        on_other("DELETE FROM customer")
        with pytest.raises(raftlog.exceptions.CommandFailed, match="uncommitted changes"):
            new_command(on_other).propose("SELECT * FROM address")


def test_an_unknown_outcome_may_be_asked_for_and_repeated(inline):
    inline.fail_next(raftlog.exceptions.OutcomeUnknown)
    with pytest.raises(raftlog.exceptions.OutcomeUnknown) as lost:
        add_item.propose(name="tea")
    assert not Item.objects.exists()
    with pytest.raises(raftlog.exceptions.OutcomeUnknown):
        raftlog.outcome(lost.value.proposal_id)
    key = add_item.using(proposal_id=lost.value.proposal_id).propose(name="tea")
    assert add_item.using(proposal_id=lost.value.proposal_id).propose(name="tea") == key
    assert Item.objects.count() == len(inline.entries) == 1

    inline.fail_next(raftlog.exceptions.OutcomeUnknown, applied=True)
    with pytest.raises(raftlog.exceptions.OutcomeUnknown) as lost:
        add_item.propose(name="milk")
    assert raftlog.outcome(lost.value.proposal_id) == Item.objects.get(name="milk").pk


def test_a_proposal_that_is_refused_did_nothing(inline):
    inline.fail_next(NoLeader, times=2)
    for _ in range(2):
        with pytest.raises(NoLeader):
            add_item.propose(name="tea")
    add_item.propose(name="tea")
    assert Item.objects.count() == 1
    with pytest.raises(TypeError, match="a proposal fails with NotProposed"):
        inline.fail_next(ValueError)
    with pytest.raises(ValueError, match="nothing was done"):
        inline.fail_next(NoLeader, applied=True)


def test_a_conflict_meets_the_next_commit_and_the_projects_retry(replicated_inline):
    attempts = []

    @raftlog.retry_on_conflict
    def rename() -> None:
        attempts.append(1)
        with transaction.atomic():
            Item.objects.create(name=f"attempt {len(attempts)}")

    replicated_inline.fail_next(raftlog.exceptions.TransactionConflict, times=2)
    rename()
    assert len(attempts) == 3
    assert [item.name for item in Item.objects.all()] == ["attempt 3"]

    replicated_inline.fail_next(UniqueConflict)
    with pytest.raises(IntegrityError), transaction.atomic():
        Item.objects.create(name="other")
    assert Item.objects.count() == 1


def test_a_conflict_meets_a_real_commit_too(replicated_sqlite):
    attempts = []

    @raftlog.retry_on_conflict
    def create() -> None:
        attempts.append(1)
        with transaction.atomic():
            Item.objects.create(name=f"attempt {len(attempts)}")

    with replicated_sqlite(), Inline() as inline:
        inline.fail_next(raftlog.exceptions.TransactionConflict)
        create()
        assert [item.name for item in Item.objects.all()] == ["attempt 2"]


def test_a_function_that_has_committed_something_is_not_retried(replicated_inline):
    attempts = []

    @raftlog.retry_on_conflict
    def two_steps() -> None:
        attempts.append(1)
        with transaction.atomic():
            Item.objects.create(name="first")
        replicated_inline.fail_next(raftlog.exceptions.TransactionConflict)
        with transaction.atomic():
            Item.objects.create(name="second")

    with pytest.raises(raftlog.exceptions.TransactionConflict):
        two_steps()
    assert len(attempts) == 1


@pytest.mark.slow
def test_async_code_proposes_through_the_connection_of_synchronous_code(raft_inline):
    async def view():
        key = await add_item.apropose(name="tea")
        return await Item.objects.aget(pk=key)

    assert async_to_sync(view)().name == "tea"
    assert [entry.command for entry in raft_inline.entries] == ["warehouse.add_item"]


@pytest.mark.django_db(transaction=True)
def test_a_command_commits_if_the_test_has_no_transaction(raft_inline):
    add_item.propose(name="tea")
    assert not connection.in_atomic_block
    assert Item.objects.get().name == "tea"


def test_a_stock_engine_is_refused():
    stock = default_database({"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"})
    with stock, pytest.raises(ImproperlyConfigured, match=r"Set it to raftlog\.backends\.sqlite3"), Inline():
        pass


def test_inline_restores_everything_at_its_end(db):
    before = propose._process.factory, propose._process.session
    with Inline():
        add_item.propose(name="tea")
    assert (propose._process.factory, propose._process.session) == before
    assert "commit" not in vars(connection)
    assert connection.execute_wrappers == []
    with pytest.raises(raftlog.exceptions.InsideTransaction, match="raft_inline"):
        add_item.propose(name="milk")


class InlineCaseTest(RaftInlineTestCase):
    """The same works in a TestCase for Django's own test runner."""

    @classmethod
    def setUpTestData(cls):
        cls.key = add_item.propose(name="tea", stock=2)

    def test_the_data_of_the_class_is_there(self):
        assert self.raft_inline.entries == []
        assert take.propose(name="tea", quantity=1) == 1
        assert len(self.raft_inline.entries) == 1

    def test_each_test_begins_with_the_data_of_the_class(self):
        assert take.propose(name="tea", quantity=2) == 0


class MixinTest(RaftInlineMixin, TestCase):
    def test_the_mixin_works_with_any_test_case(self):
        self.raft_inline.fail_next(raftlog.exceptions.Overloaded)
        with pytest.raises(raftlog.exceptions.Overloaded):
            add_item.propose(name="tea")


def test_the_history_has_the_calls_of_the_test(raft_inline):
    with raftlog.actor(7):
        add_item.propose(name="tea", stock=1)
    later = raft_inline.travel(60)
    with pytest.raises(OutOfStock):
        take.propose(name="tea", quantity=2)
    added, refused = raftlog.history()
    assert (added.actor.user, added.outcome, refused.outcome, refused.time) == ("7", "succeeded", "failed", later)
    for options in ({"since": added.position}, {"since": later}, {"commands": [take]}):
        assert [call.position for call in raftlog.history(**options)] == [refused.position]


@pytest.mark.parametrize("vendor", VENDORS)
def test_travel_runs_each_scheduled_call_at_its_own_time(vendor, replicated_sqlite, django_db_blocker, new_command):
    def tick(context, left: int) -> datetime.datetime:
        if not left:
            raise OutOfStock
        ticks.using(run_after=datetime.timedelta(seconds=10)).schedule(left - 1)
        assert timezone.now() == context.now
        return context.now

    ticks = new_command(tick, takes_context=True)
    with django_db_blocker.unblock(), (replicated_sqlite if vendor == "sqlite" else replicated_postgresql)():
        with connection.schema_editor() as editor:
            editor.create_model(Schedule)
            editor.create_model(ScheduledCall)
        with inline_in_a_test() as inline:
            start = inline.now
            ticks.using(run_after=datetime.timedelta(seconds=5)).schedule(2)
            inline.travel(4.9)
            assert inline.entries == []
            with pytest.raises(CommandFailed, match="OutOfStock"):
                inline.travel(datetime.timedelta(seconds=95.1))
            assert inline.now == start + datetime.timedelta(seconds=100)
            *ran, failed = inline.entries
            assert [(entry.result - start).seconds for entry in ran] == [5, 15]
            assert "OutOfStock" in str(failed.error)
            assert ScheduledCall.objects.get().failed_at


@pytest.mark.postgresql
def test_a_query_may_be_composed_with_psycopg_or_be_bytes(django_db_blocker):
    from psycopg import sql

    with django_db_blocker.unblock(), replicated_postgresql(), inline_in_a_test(), connection.cursor() as cursor:
        for query in (sql.SQL("SELECT 7 AS {}").format(sql.Identifier("total")), b"SELECT 7"):
            cursor.execute(query)
            assert cursor.fetchall() == [(7,)]


def test_commands_in_a_test_case_need_no_capture_triggers(replicated_inline):
    add_item.propose(name="tea", stock=5)
    assert Item.objects.get().stock == 5
    assert not connection.local_transaction.capture.installed
