"""A call carries the context of its caller, and of nobody else (rule: caller's context)."""

import threading
from contextlib import contextmanager, suppress

import pytest
from asgiref.sync import async_to_sync
from django.db import connection, transaction

import raftlog
from raftlog.commands.context import EPOCH
from raftlog.commands.idempotency.idempotency_key import IdempotencyName
from raftlog.commands.scheduling import schedule_table
from raftlog.commands.values import codec
from raftlog.exceptions import CommandFailed, InvalidArguments, OutcomeUnknown
from raftlog.models import ScheduledCall
from tests.apply.warehouse.models import Item
from tests.commands.caller import group_sizes
from tests.marks import POSTGRESQL

local = threading.local()
on_postgresql = pytest.mark.parametrize("leader", [POSTGRESQL], indirect=True)


def current():
    return getattr(local, "value", None)


@contextmanager
def active(value):
    previous, local.value = current(), value
    try:
        yield
    finally:
        local.value = previous


class Optional(raftlog.CommandMiddleware):
    name = "optional"

    def capture(self):
        return current()

    def wrap(self, value, context):
        return active(value)


class Tenant(Optional):
    name = "tenant"
    required = True

    def key_namespace(self):
        return current() or ""


class Auditing(Optional):
    name = "auditing"

    @contextmanager
    def wrap(self, value, context):
        Item.objects.create(name=f"before {current()}")
        if value == "cannot enter":
            raise LookupError
        yield
        if value == "cannot exit":
            raise LookupError

    def wrap_hook(self, value, context):
        return active(f"hook of {value}")


class Suppressing(Optional):
    def wrap(self, value, context):
        return suppress(Exception)


class Executing(Optional):
    @contextmanager
    def wrap(self, value, context):
        with connection.cursor() as cursor:
            cursor.execute(value)
        yield


@pytest.fixture
def use(settings):
    def using(*classes):
        paths = [f"{__name__}.{each.__name__}" for each in classes]
        settings.RAFTLOG = {**getattr(settings, "RAFTLOG", {}), "COMMAND_MIDDLEWARE": paths}

    return using


def call_with(caller, value, command, **arguments):
    with active(value):
        return caller.call(command, **arguments)


def names():
    return sorted(Item.objects.values_list("name", flat=True))


def test_each_call_of_a_group_and_its_hooks_have_their_own_context(leader, caller, declare, use):
    use(Optional)
    in_hooks = set()

    @declare
    def look():
        seen = current()
        transaction.on_commit(lambda: in_hooks.add((seen, current())))
        if seen == "refused":
            raise LookupError
        return seen

    calls = [call_with(caller, value, look) for value in ("north", "refused", None, 0)]
    assert caller.together(*calls) == ["north", "LookupError", None, 0]
    assert group_sizes(leader) == [4]
    assert in_hooks == {("north", "north"), (None, None), (0, 0)}


def test_middleware_runs_in_order_inside_the_savepoint_and_may_wrap_hooks_differently(caller, declare, use):
    use(Optional, Auditing)
    in_hooks = []

    @declare
    def add():
        Item.objects.create(name=str(current()))
        transaction.on_commit(lambda: in_hooks.append(current()))

    calls = [call_with(caller, value, add) for value in ("cannot enter", "cannot exit", None, "north")]
    assert caller.together(*calls) == ["LookupError", "LookupError", None, None]
    assert names() == ["None", "before north", "north"]
    assert set(in_hooks) == {None, "hook of north"}


@pytest.mark.parametrize(("value", "error"), [("north", "ZeroDivisionError"), ("cannot exit", "LookupError")])
def test_middleware_cannot_suppress_an_exception(node, declare, use, value, error):
    use(Suppressing, Auditing)
    divide = declare(lambda by: 1 / by)
    with active(value), pytest.raises(CommandFailed, match=error):
        divide.propose(0 if value == "north" else 1)
    assert names() == []


def test_a_middleware_that_one_side_lacks_refuses_the_call_only_if_it_is_required(caller, declare, use):
    look = declare(lambda: current())

    def result(of_caller, of_leader, value="north"):
        use(*of_caller)
        call = call_with(caller, value, look)
        use(*of_leader)
        return caller.together(call)[0]

    assert result([Optional], []) is result([], [Optional]) is None
    assert result([Tenant], []) == result([], [Tenant]) == "CommandNotSupported"
    assert result([Tenant], [Tenant], value=None) is None


def test_an_asynchronous_caller_has_the_context_of_the_thread_of_its_queries(leader, declare, use):
    use(Tenant)
    look = declare(lambda: current()).using(idempotency_key="k")
    for tenant in ("north", "south"):
        with active(tenant):
            assert async_to_sync(look.apropose)() == tenant


def test_a_value_that_is_not_plain_is_refused_in_the_caller_without_being_quoted(declare, use):
    use(Optional)
    with active({"item": Item(name="sesame")}), pytest.raises(InvalidArguments, match="'optional'") as raised:
        declare(lambda: None).encode({}, 1000)
    assert "sesame" not in str(raised.value)


@pytest.mark.parts
def test_the_commands_of_raftlog_carry_only_the_actor(use):
    from raftlog.contrib.locks.commands import force_release

    use(Tenant)
    with active("north"), raftlog.actor(7):
        body = codec.decode_command(force_release.encode({"name": "report"}, 1000))
    assert (body.context, body.required) == ({"actor": ["7", ""]}, [])


def test_a_repeat_may_have_another_context_and_enters_no_middleware(leader, declare, use):
    use(Optional, Auditing)
    look = declare(lambda: current()).using(idempotency_key="k")
    for trace in ("first", "second"):
        with active(trace):
            assert look.propose() == "first"
    assert names() == ["before first"]


def test_each_namespace_has_its_own_idempotency_keys(leader, declare, use):
    use(Tenant)
    add = declare(lambda: Item.objects.create(name=current()).name).using(idempotency_key="call")
    in_transaction = raftlog.idempotent("transaction")(current)
    for tenant in ("north", "south", "north"):
        with active(tenant):
            assert add.propose() == in_transaction() == raftlog.outcome(idempotency_key="call") == tenant
    assert names() == ["north", "south"]
    with active("west"), pytest.raises(OutcomeUnknown):
        raftlog.outcome(idempotency_key="call")


def test_a_scheduled_call_keeps_its_context_and_its_key_is_in_a_namespace(leader, declare, use):
    use(Tenant)
    with connection.schema_editor() as editor:
        editor.create_model(ScheduledCall)

    @declare
    def add(number: int):
        Item.objects.create(name=f"{current()} {number}")
        add.using(schedule_key="k", run_after=EPOCH).schedule(number + 10)

    for number, tenant in enumerate(("north", "south", "west", "north")):
        with active(tenant):
            add.using(schedule_key="k", run_after=EPOCH).schedule(number)
    with active("west"):
        assert [add.cancel("k"), add.cancel("k")] == [True, False]
    for _ in range(2):
        leader.worker.add([call.payload for call in schedule_table.due_calls("default", leader.log_time, 10)])
        leader.settle()
    assert names() == ["north 13", "north 3", "south 1", "south 11"]


@on_postgresql
@pytest.mark.parametrize(
    "statement",
    [
        "SET LOCAL app.tenant = 'north'",
        "SET app.tenant = 'north'",
        "SELECT set_config('app.tenant', 'north', true)",
        "SELECT set_config('app.tenant', 'north', false)",
    ],
)
def test_a_setting_of_postgresql_does_not_reach_the_next_call(caller, declare, use, statement):
    use(Executing)

    @declare
    def look():
        with connection.cursor() as cursor:
            cursor.execute("SELECT current_setting('app.tenant', true)")
            return cursor.fetchone()[0] or ""

    fail = declare(lambda: 1 / 0)
    calls = [call_with(caller, *each) for each in [(statement, look), (None, look), (statement, fail), (None, look)]]
    assert caller.together(*calls) == ["north", "", "ZeroDivisionError", ""]


@on_postgresql
@pytest.mark.parametrize("scope", ["LOCAL", "SESSION"])
@pytest.mark.parametrize("setting", ["search_path = elsewhere", "ROLE pg_monitor"])
def test_the_search_path_and_the_role_do_not_reach_the_table_of_keys(caller, declare, use, scope, setting):
    use(Executing)
    runs = []
    run = declare(lambda: runs.append(1))
    calls = [call_with(caller, f"SET {scope} {setting}", run, key=IdempotencyName("", "k")) for _ in range(2)]
    assert caller.together(*calls) == [None, None]
    assert runs == [1]
