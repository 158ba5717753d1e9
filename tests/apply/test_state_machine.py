"""A batch is one transaction with the applied index inside. Failures are judged as the command's or the node's."""

import threading
from contextlib import closing, nullcontext

import pytest
from django.db import connection, transaction

from raftlog import is_applying
from raftlog.commands.decorator import Command
from raftlog.commands.registry import Registry
from raftlog.exceptions import ApplyStopped, NodeCannotApply
from raftlog.raft.consensus.entries import NO_OP_PAYLOAD, TRANSACTION, client_payload, proposal_key
from raftlog.raft.server.ports import UNKNOWN
from tests.apply.log import CLUSTER, SESSION, START, apply_all, batch, configuration, dump, opened, value_or_failure
from tests.apply.machines import new_machine
from tests.apply.metadata.test_applied import replicated
from tests.apply.warehouse import commands
from tests.apply.warehouse.models import Item

# The values that entry 4 of term 1, command warehouse.draw, gets on every node, under every version of Python.
UUID = "7e86c877-c7ae-40a7-b64f-48ef528eca30"


def failed(name: str, text: str = ""):
    return ("failed", name, text)


def test_a_command_returns_its_value_or_its_recorded_failure(sqlite):
    """Each case has the command, its arguments, and the value or the exception's name. Entry 4 is the first case."""
    machine = new_machine("default")
    log = opened()
    cases = [
        (commands.add_item, {"name": "nail", "stock": 5}, 4),
        (commands.take, {"name": "nail", "quantity": 2}, 3),
        (commands.take, {"name": "nail", "quantity": 9}, "tests.apply.warehouse.commands.OutOfStock"),
        (commands.add_item, {"name": "nail"}, "django.db.utils.IntegrityError"),
        (commands.take_blindly, {"name": "nail", "quantity": 9}, "django.db.utils.IntegrityError"),
        (commands.order, {"item_id": 77, "quantity": 1}, "django.db.utils.IntegrityError"),
        (commands.add_row, {"table": "item", "row": {"id": 77, "name": "too late for the order"}}, None),
        (commands.order, {"item_id": 77, "quantity": 1}, 11),
        (commands.take, {"name": "none such", "quantity": 1}, "tests.apply.warehouse.models.Item.DoesNotExist"),
        (commands.fail, {"kind": "value"}, "ValueError"),
        (commands.fail, {"kind": "key"}, "KeyError"),
        (commands.swallow, {"name": "nail"}, "django.db.transaction.TransactionManagementError"),
        (commands.get_or_add, {"name": "nail"}, False),
        (commands.get_or_add, {"name": "screw"}, True),
        (commands.return_object, {}, "TypeError"),
        (commands.return_much, {"size": 2 << 20}, "ValueError"),
    ]
    for command, arguments, _ in cases:
        log.add(command, **arguments)
    outcomes = [value_or_failure(outcome) for outcome in apply_all(machine, log.payloads)[1:]]
    assert [end[1] if isinstance(end, tuple) else end for end in outcomes] == [expected for *_, expected in cases]
    assert outcomes[2] == failed("tests.apply.warehouse.commands.OutOfStock", "3 left")
    assert sorted(Item.objects.values_list("name", "stock")) == [
        ("nail", 3),
        ("screw", 0),
        ("too late for the order", 0),
    ]
    assert machine.position() == (CLUSTER, len(log.payloads), 1)


def test_entries_are_applied_once_over_a_restart(sqlite):
    """A repeat gets the recorded answer in the same batch, in a later one, and in another process."""
    log = opened()
    log.add(commands.add_item, name="nail", stock=10)
    take = log.add(commands.take, name="nail", quantity=3)
    log.raw(take)
    fails = log.add(commands.take, name="nail", quantity=100)
    first = apply_all(new_machine("default"), log.payloads)
    assert [value_or_failure(outcome) for outcome in first[1:4]] == [4, 7, 7]
    before = dump()["warehouse_item"]

    again = new_machine("default")
    assert again.last_applied == 7
    repeats = again.apply(batch([take, fails, take], 8, term=2))
    assert [(o.status, o.index, o.result) for o in repeats] == [
        (o.status, o.index, o.result) for o in (first[2], first[4], first[2])
    ]
    assert [outcome.index for outcome in repeats] == [5, 7, 5]
    assert dump()["warehouse_item"] == before
    assert again.position() == (CLUSTER, 10, 2)


def test_a_command_of_an_unknown_session_is_refused(database):
    machine = new_machine("default")
    log = opened()
    log.session = b"x" * 16
    log.add(commands.add_item, name="nail")
    (outcome,) = apply_all(machine, log.payloads)[1:]
    assert value_or_failure(outcome)[:2] == ("refused", "SessionExpired")
    assert not Item.objects.exists()


def test_a_batch_must_begin_where_the_last_one_ended(sqlite):
    machine = new_machine("default")
    with pytest.raises(ValueError, match="starts at entry 2, but the last applied entry is 0"):
        machine.apply(batch([NO_OP_PAYLOAD], 2))


# Entries that a node cannot apply


def stopped_at(machine, payloads, match):
    with pytest.raises(ApplyStopped, match=match):
        apply_all(machine, payloads)
    assert not machine.healthy
    assert machine.last_error


@pytest.mark.parametrize("sizes", [(), (4, 1), (5,)])
def test_an_unknown_command_stops_apply_with_all_before_it_applied(sqlite, sizes):
    known, theirs = Registry(), Registry()
    machine = new_machine("default", commands=known)
    known.add(commands.add_item)
    newer = Command(lambda ctx: None, name="shop.newer", version=3)
    theirs.add(newer)
    known.add(Command(lambda ctx: None, name="shop.newer", version=2))
    log = opened()
    log.add(commands.add_item, name="nail")
    log.add(newer)
    log.add(commands.add_item, name="after")
    match = "entry 5 is the command 'shop.newer' version 3, which this node does not know: it knows version 2."
    with pytest.raises(ApplyStopped, match=match):
        apply_all(machine, log.payloads, sizes)
    assert machine.last_applied == 4
    assert list(Item.objects.values_list("name", flat=True)) == ["nail"]

    updated = Registry()  # the node is started again with the newer code
    for command in (commands.add_item, newer):
        updated.add(command)
    outcomes = apply_all(new_machine("default", commands=updated), log.payloads[4:])
    assert [value_or_failure(outcome) for outcome in outcomes] == [None, 6]


def test_a_node_that_meets_an_unknown_entry_stands_still_until_it_is_stopped(sqlite):
    """The process keeps running: it votes, keeps the log, and reports the entry that it cannot apply."""
    known = Registry()
    known.add(commands.add_item)
    machine = new_machine("default", commands=known)
    was_reported = threading.Event()
    reports = []

    def on_unknown_entry(text, error):
        reports.append((text, error))
        was_reported.set()

    machine.on_unknown_entry = on_unknown_entry
    log = opened()
    log.add(Command(lambda ctx: None, name="shop.newer", version=3))
    raised = []

    def body():
        try:
            apply_all(machine, log.payloads)
        except ApplyStopped as stopped:
            raised.append(stopped)
        finally:
            machine.close()

    thread = threading.Thread(target=body)
    thread.start()
    assert was_reported.wait(60)
    assert "entry 4 is the command 'shop.newer' version 3" in reports[0][0]
    assert reports[0][1] is NodeCannotApply
    assert machine.last_error == reports[0][0]
    assert not raised
    machine.stop()
    thread.join(60)
    assert [str(stopped) for stopped in raised] == [reports[0][0]]
    assert machine.last_applied == 3


@pytest.mark.parametrize(("kind", "name"), [("memory", "MemoryError"), ("os", "OSError")])
def test_an_error_of_this_node_alone_stops_apply_and_names_the_entry(sqlite, kind, name):
    machine = new_machine("default")
    log = opened()
    log.add(commands.add_item, name="nail")
    log.add(commands.fail, kind=kind)
    stopped_at(machine, log.payloads, f"entry 5, command 'warehouse.fail': {name}: as told")
    assert machine.last_applied == 4
    assert list(Item.objects.values_list("name", flat=True)) == ["nail"]
    assert new_machine("default").last_applied == 4


@pytest.mark.parametrize(
    ("payload", "match"),
    [
        (
            client_payload(kind=TRANSACTION, session=SESSION, sequence=1, acknowledged_below=0, body=b"\x91\x02"),
            "entry 4: ",
        ),
        (
            client_payload(
                kind=3, session=SESSION, sequence=1, acknowledged_below=0, body=b"\x95\xa1x\x01\x80\xc0\xc0"
            ),
            "entry 4: a command cannot be decoded",
        ),
        (configuration("d" * 32), f"entry 4 belongs to cluster {'d' * 32}, but the database to {CLUSTER}"),
    ],
    ids=["kind", "body", "cluster"],
)
def test_an_entry_of_a_newer_release_or_another_cluster_stops_apply(sqlite, payload, match):
    machine = new_machine("default")
    stopped_at(machine, [*opened().payloads, payload], match)
    assert machine.last_applied == 3


def test_arguments_that_this_nodes_code_does_not_take_stop_apply(sqlite):
    known = Registry()
    known.add(Command(lambda ctx, *, old: None, name="warehouse.add_item"))
    log = opened()
    log.add(commands.add_item, name="nail")
    stopped_at(new_machine("default", commands=known), log.payloads, "does not take the arguments")


def test_an_argument_added_with_a_default_is_compatible(sqlite):
    known = Registry()
    known.add(Command(lambda ctx, *, name, stock, colour="red": colour, name="warehouse.add_item"))
    log = opened()
    log.add(commands.add_item, name="nail")
    assert value_or_failure(apply_all(new_machine("default", commands=known), log.payloads)[1]) == "red"


def test_a_database_that_something_else_moved_stops_apply(database):
    machine = new_machine("default")
    apply_all(machine, opened().payloads)
    with connection.cursor() as cursor:
        cursor.execute("UPDATE raftlog_appliedindex SET applied_index = 2")
    stopped_at(machine, [NO_OP_PAYLOAD], "the applied index in the database is not 3")


@pytest.mark.parametrize(
    "expression", ["json_extract('{', '$.a')", "sum(n) FROM (SELECT 9223372036854775807 AS n UNION ALL SELECT 1)"]
)
def test_what_sqlite_says_of_the_data_alone_is_the_commands_failure(sqlite, expression):
    def compute(ctx):
        with connection.cursor() as cursor:
            cursor.execute(f"SELECT {expression}")
            return cursor.fetchone()[0]

    known = Registry()
    command = Command(compute, name="compute")
    known.add(command)
    log = opened()
    log.add(command)
    (outcome,) = apply_all(new_machine("default", commands=known), log.payloads)[1:]
    assert value_or_failure(outcome)[:2] == ("failed", "django.db.utils.OperationalError")


# Around the commit


def test_hooks_and_effects_run_after_the_commit_and_cannot_fail_it(sqlite, caplog):
    seen = []

    def effects(ctx, *, fails: bool):
        ctx.on_leader(lambda: seen.append(("leader", ctx.index, is_applying())))
        transaction.on_commit(lambda: seen.append(("hook", ctx.index, is_applying())))
        transaction.on_commit(lambda: 1 / 0)
        Item.objects.create(id=ctx.index, name=f"item {ctx.index}")
        seen.append(("command", ctx.index, is_applying()))
        if fails:
            raise ValueError("undone")

    known = Registry()
    command = Command(effects, name="effects")
    known.add(command)
    leads = [True]
    machine = new_machine("default", commands=known, is_leader=lambda: leads[0])
    log = opened()
    log.add(command, fails=False)
    apply_all(machine, log.payloads)
    assert seen == [("command", 4, True), ("hook", 4, True), ("leader", 4, True)]
    assert "an on_commit hook of entries up to 4 failed" in caplog.text
    del seen[:], log.payloads[:]

    log.add(command, fails=True)
    apply_all(machine, log.payloads)
    assert {what for what, *_ in seen} == {"command"}
    del seen[:], log.payloads[:]

    leads[0] = False
    log.add(command, fails=False)
    apply_all(machine, log.payloads)
    assert ("hook", 6, True) in seen
    assert not [what for what, *_ in seen if what == "leader"]
    assert not is_applying()


def test_hooks_and_effects_may_read_rows_and_change_none(tmp_path, django_db_blocker, caplog):
    """Such rows would be in no entry, and those of an effect on the leader alone."""
    seen = []

    def mark(block):
        with block():
            seen.append(Item.objects.get().stock)
        with block():
            Item.objects.update(stock=1)

    def effects(ctx):
        Item.objects.create(id=ctx.index, name="nail")
        transaction.on_commit(lambda: mark(transaction.atomic))
        ctx.on_leader(lambda: mark(nullcontext))

    known, log = Registry(), opened()
    known.add(command := Command(effects, name="effects"))
    known.add(commands.take_blindly)
    log.add(command)
    log.add(commands.take_blindly, name="nail", quantity=-5)
    with django_db_blocker.unblock(), replicated("sqlite", tmp_path) as other:
        with closing(new_machine(commands=known, is_leader=lambda: True)) as machine:
            apply_all(machine, log.payloads, [4])
        assert other.execute("SELECT stock FROM warehouse_item").fetchall() == [(5,)]
    assert seen == [0, 0]
    assert [type(record.exc_info[1]).__name__ for record in caplog.records if record.exc_info] == ["NotReplicable"] * 2


def test_hooks_and_effects_change_no_schema(tmp_path, django_db_blocker, caplog):
    def effects(ctx):
        transaction.on_commit(lambda: connection.cursor().execute("DROP TABLE warehouse_shelf"))
        ctx.on_leader(lambda: connection.cursor().execute("CREATE TABLE made (id integer PRIMARY KEY)"))

    known, log = Registry(), opened()
    known.add(command := Command(effects, name="effects"))
    log.add(command)
    with django_db_blocker.unblock(), replicated("sqlite", tmp_path):
        with closing(new_machine(commands=known, is_leader=lambda: True)) as machine:
            apply_all(machine, log.payloads)
        assert {"made", "warehouse_shelf"} & {*connection.introspection.table_names()} == {"warehouse_shelf"}
    assert [type(record.exc_info[1]).__name__ for record in caplog.records if record.exc_info] == ["NotReplicable"] * 2


def test_the_context_follows_from_the_entry_alone(sqlite):
    """The values are the same on all nodes, in any batches. They differ between entries. Time never goes back."""
    log = opened()
    for _ in range(3):
        log.add(commands.draw)
    together = [value_or_failure(o) for o in apply_all(new_machine("default"), log.payloads)[1:]]
    assert [drawn["index"] for drawn in together] == [4, 5, 6]
    assert together[0]["now"].timestamp() * 1e6 == START
    assert len({drawn["uuid"] for drawn in together}) == len({tuple(drawn["numbers"]) for drawn in together}) == 3
    assert str(together[0]["uuid"]) == UUID
    assert together[0]["uuid"].version == 4


def test_a_proposal_whose_session_a_snapshot_lacks_has_an_unknown_outcome(database):
    """The snapshot may hold its effects. After a refusal, its caller would propose it again under a new session."""
    machine = new_machine("default")
    apply_all(machine, opened().payloads)
    waiting, opening, gone = proposal_key(SESSION, 1), proposal_key(b"g" * 16, 0), proposal_key(b"g" * 16, 1)
    assert [(each.key, each.status) for each in machine.outcomes([waiting, opening, gone])] == [(gone, UNKNOWN)]
