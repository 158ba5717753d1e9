"""Reads after linearizable() or max_staleness() see the state that these promise.

The tests use one real state machine, without Raft.
"""

import asyncio
import math

import pytest
from asgiref.sync import iscoroutinefunction
from django.db import connections, transaction
from django.http import HttpResponse
from django.test import RequestFactory, TestCase
from django.views import View

import raftlog
from raftlog.client.node_log import NodeLog, use_log
from raftlog.client.read_rounds import current_rounds
from raftlog.client.transaction_log import InlineLog
from raftlog.commands.decorator import command
from raftlog.raft.server.lease_page import ReadLease
from raftlog.utils import clock
from tests.apply.conftest import default_database
from tests.backends import postgresql
from tests.client.notes import HOOKS, Note, add_note
from tests.client.one_node import one_node


@command
def count_linearizably() -> int:
    with raftlog.linearizable():
        return Note.objects.count()


@pytest.fixture(
    params=[
        "raftlog.backends.sqlite3",
        pytest.param("raftlog.backends.postgresql", marks=pytest.mark.postgresql),
    ]
)
def engine(request):
    return request.param


@pytest.fixture
def node(tmp_path, django_db_blocker, engine):
    database = {"ENGINE": engine, "NAME": str(tmp_path / "db.sqlite3")}
    database = postgresql.settings(0) if "postgresql" in engine else database
    with django_db_blocker.unblock(), one_node(database, Note) as made:
        made.reads, current_rounds().newest = 0, None  # creating the table has read, too
        yield made


@pytest.fixture
def lease(node):
    """The host has a lease, so that only linearizable() asks the node."""
    node.read_lease = lambda: ReadLease(until=math.inf)


def test_a_linearizable_block_reads_everything_committed_before_it(node, lease):
    with raftlog.linearizable():
        assert Note.objects.count() == 0
    assert node.reads == 1
    add_note.propose(text="x")
    node.reads = 0  # on PostgreSQL, the command's own transaction has asked too
    with raftlog.linearizable():
        assert Note.objects.get().text == "x"
    assert node.reads == 1


def test_linearizable_decorates_functions_and_coroutine_functions(node, lease):
    @raftlog.linearizable
    def count():
        """Notes there are."""
        return Note.objects.count()

    @raftlog.linearizable(timeout=3)
    async def acount():
        return await Note.objects.acount()

    assert (count(), count(), count.__doc__) == (0, 0, "Notes there are.")
    assert asyncio.run(acount()) == 0
    assert node.reads == 3


def test_a_decorated_asynchronous_view_stays_asynchronous(node, lease):
    class Count(View):
        async def get(self, request):
            return HttpResponse(str(await Note.objects.acount()))

    view = raftlog.linearizable(Count.as_view())

    async def get():
        return await view(RequestFactory().get("/"))

    assert iscoroutinefunction(view)
    assert asyncio.run(get()).content == b"0"
    assert node.reads == 1


def test_asynchronous_code_can_enter_or_await_linearizable(node, lease):
    async def read():
        async with raftlog.linearizable():
            assert await Note.objects.acount() == 0
        await raftlog.linearizable()
        async with raftlog.max_staleness(60):
            assert await Note.objects.acount() == 0

    asyncio.run(read())
    assert node.reads == 2


def test_linearizable_is_refused_inside_a_transaction_and_allowed_around_it(node, engine):
    with raftlog.linearizable(), transaction.atomic():
        assert Note.objects.count() == 0
    for barrier in (raftlog.linearizable(), raftlog.max_staleness(1)):
        with transaction.atomic():
            if engine.startswith("raftlog."):  # it has no snapshot yet, as in a view under ATOMIC_REQUESTS
                with barrier:
                    Note.objects.count()
            with pytest.raises(raftlog.exceptions.InsideTransaction, match="before the atomic block"), barrier:
                pytest.fail("entered")


def test_linearizable_is_refused_inside_a_command_and_allowed_in_its_hooks(node):
    seen = []
    count = raftlog.linearizable(lambda: seen.append(Note.objects.count()))
    HOOKS.append(count)
    add_note.propose(text="look")
    node.settle()
    assert seen == [1]
    with pytest.raises(
        raftlog.exceptions.CommandFailed, match=r"InsideTransaction: .*a command already sees every commit"
    ):
        count_linearizably.propose()


@pytest.mark.slow
def test_an_unfinished_query_makes_no_linearizable_read_stale(node, engine):
    for number in range(300):
        add_note.propose(text=str(number))
    notes = Note.objects.order_by("pk").iterator(chunk_size=2)
    assert next(notes).text == "0"
    add_note.propose(text="new")
    if engine.startswith("raftlog."):
        with raftlog.linearizable():
            assert Note.objects.filter(text="new").exists()
        assert [note.text for note in notes] == [str(number) for number in range(1, 300)]
    else:  # SQLite itself continues in the snapshot of the open query, and nobody else can end that
        with pytest.raises(raftlog.exceptions.ReadNotConfirmed, match=r"unfinished query \(\.iterator\(\)\)"):
            raftlog.linearizable(timeout=0.05).__enter__()
        notes.close()
        with raftlog.linearizable():
            assert Note.objects.filter(text="new").exists()


def test_linearizable_without_a_leader_or_node_raises_an_error_with_advice(node):
    node.confirms = lambda: (0, "no leader confirmed its leadership in time")
    with (
        pytest.raises(raftlog.exceptions.ReadNotConfirmed, match=r"no leader confirmed .* Retry"),
        raftlog.linearizable(),
    ):
        pytest.fail("entered")
    node.unavailable = True
    with pytest.raises(raftlog.exceptions.ReadNotConfirmed, match="the node is not there"), raftlog.linearizable():
        pytest.fail("entered")
    with pytest.raises(ValueError, match="timeout is 0"):
        raftlog.linearizable(timeout=0)


def test_max_staleness_uses_one_answer_until_it_is_too_old(node, monkeypatch):
    now = [clock.monotonic() // 1 + 1000]
    monkeypatch.setattr("raftlog.utils.clock.monotonic", lambda: now[0])
    with raftlog.max_staleness(10):
        assert node.reads == 1
    now[0] += 4
    with raftlog.max_staleness(10):
        assert node.reads == 1
    now[0] += 2  # more than half: renewed in the background
    with raftlog.max_staleness(10):
        assert node.reads == 2
    node.confirms = lambda: (0, "no leader confirmed its leadership in time")
    now[0] += 9.5
    with raftlog.max_staleness(10):
        pass
    now[0] += 1
    with pytest.raises(raftlog.exceptions.TooStale, match=r"last confirmed it 10\.5 s ago \(no leader") as caught:
        raftlog.max_staleness(10).__enter__()
    assert caught.value.behind == 10.5
    with raftlog.max_staleness(11):
        pass
    node.unavailable = True
    with pytest.raises(raftlog.exceptions.TooStale, match="the node is not there"):
        raftlog.max_staleness(10).__enter__()


def test_max_staleness_raises_too_stale_in_a_process_without_an_answer(node):
    node.silent = True
    with pytest.raises(raftlog.exceptions.TooStale, match="never to this process") as caught:
        raftlog.max_staleness(10, timeout=0.01).__enter__()
    assert caught.value.behind == float("inf")


def test_reads_inside_a_test_case_wait_for_nothing(tmp_path, django_db_blocker):
    with (
        django_db_blocker.unblock(),
        default_database({"ENGINE": "raftlog.backends.sqlite3", "NAME": str(tmp_path / "t.sqlite3")}),
    ):
        use_log("default", InlineLog())
        with connections["default"].schema_editor() as editor:
            editor.create_model(Note)

        class Inside(TestCase):
            def runTest(self):
                Note.objects.create(text="x")
                with raftlog.linearizable(), raftlog.max_staleness(1):
                    assert Note.objects.count() == 1
                with transaction.atomic():
                    Note.objects.count()
                    with pytest.raises(raftlog.exceptions.InsideTransaction), raftlog.linearizable():
                        pytest.fail("entered")

        result = Inside().run()
        assert result.wasSuccessful(), result.errors + result.failures
        use_log("default", NodeLog())
