"""`raftlog.idempotent` runs a transaction once for each key, on all hosts together."""

import contextvars
from dataclasses import make_dataclass
from decimal import Decimal
from unittest.mock import Mock

import pytest
from django.core.management import call_command
from django.db import OperationalError, connections, transaction

import raftlog
from raftlog.client.effects import Effects
from raftlog.commands.idempotency import idempotency_table, idempotent_transaction
from raftlog.conf import current_settings
from raftlog.exceptions import IdempotencyKeyReused, InvalidArguments
from raftlog.exceptions.database import TransactionConflict, TransactionOutcomeUnknown, WriteLockLost
from raftlog.models import IdempotencyKey
from raftlog.utils import clock
from tests.backends import cluster as sqlite_cluster
from tests.backends import postgresql
from tests.backends.things import Thing, things
from tests.marks import LONG_POSTGRESQL

# On PostgreSQL, the second block waits, as tests/backends/postgresql/transaction/test_idempotency_keys.py shows.
ONLY_SQLITE = pytest.mark.parametrize("hosts", ["sqlite"], indirect=True)


class Hosts:
    """Two hosts of one cluster. on() chooses the host on which the application runs."""

    def __init__(self, cluster, settings):
        self.cluster = cluster
        self.all = cluster.hosts
        self._settings = settings
        self.on(0)

    def on(self, number):
        host = self.all[number]
        self._settings.RAFTLOG = {"DATABASE": host.name, "PROPOSAL_TIMEOUT": 1}
        return host

    @property
    def here(self):
        return next(host for host in self.all if host.name == current_settings().database)

    def names(self):
        return sorted(things(self.here).values_list("name", flat=True))

    def keys(self):
        known = {idempotency_table.row_id("", key): key for key in "kl"}
        return [known.get(pk, pk) for pk in IdempotencyKey.objects.using(self.here.name).values_list("pk", flat=True)]


@pytest.fixture(params=["sqlite", LONG_POSTGRESQL])
def hosts(request, tmp_path, django_db_blocker, settings, monkeypatch):
    monkeypatch.setattr(idempotent_transaction, "cluster_time", clock.wall_microseconds)  # these hosts have no node
    with django_db_blocker.unblock():
        made = (
            sqlite_cluster.SQLiteBackendCluster(tmp_path, 2)
            if request.param == "sqlite"
            else postgresql.PostgreSQLBackendCluster(2)
        )
        try:
            with made.hosts[0].connection.schema_editor() as editor:
                editor.create_model(Thing)
                editor.create_model(IdempotencyKey)
            made.assert_equal()
            yield Hosts(made, settings)
            made.assert_equal()
        finally:
            made.close()


def add(hosts, key="k", name="one", **options):
    """Insert a row under an idempotency key, unless the key was used before."""
    with raftlog.idempotent(key, request_fingerprint=name, **options) as request:
        if not request.is_repeat:
            request.result = ("made", things(hosts.here).create(name=name).name)
    return request


def test_a_repeat_finds_the_recorded_result_and_changes_nothing(hosts):
    first = add(hosts)
    entries = len(hosts.cluster.entries)
    again = add(hosts)
    assert (first.is_repeat, again.is_repeat) == (False, True)
    assert first.result == again.result == ("made", "one")
    hosts.on(1).catch_up()
    assert add(hosts).is_repeat
    assert len(hosts.cluster.entries) == entries
    assert hosts.names() == ["one"]
    assert raftlog.outcome(idempotency_key="k") == ("made", "one")
    assert not add(hosts, scope="ann", name="two").is_repeat


def test_the_writes_of_a_repeat_are_rolled_back(hosts):
    for number in range(2):
        with raftlog.idempotent("k") as request:
            things(hosts.here).create(name=f"thing {number}")
            request.result = number
        assert request.result == 0
    assert hosts.names() == ["thing 0"]


@ONLY_SQLITE
def test_two_concurrent_transactions_with_one_key_run_once_and_give_one_result(hosts):
    """The second transaction looks for the key before the first one has stored it."""
    with raftlog.idempotent("k", request_fingerprint="one") as second:
        mine = things(hosts.here).create(name="mine")
        second.result = mine.name
        hosts.on(1).catch_up()
        add(hosts)
        hosts.on(0)
    assert second.is_repeat
    assert second.result == ("made", "one")
    assert hosts.names() == ["one"]


@ONLY_SQLITE
@pytest.mark.parametrize("reaction", ["raise", "discard", "return"])
def test_a_repeat_that_catches_its_conflict_still_gets_the_first_result(hosts, reaction):
    with raftlog.idempotent("k", request_fingerprint="one") as second:
        hosts.on(1).catch_up()
        add(hosts)
        hosts.on(0).catch_up()
        with pytest.raises(TransactionConflict), transaction.atomic(hosts.here.name):
            things(hosts.here).create(name="mine")
        second.result = "failed"
        if reaction == "raise":
            raise ValueError("the payment has failed")
        if reaction == "discard":
            second.discard()
    assert (second.is_repeat, second.result) == (True, ("made", "one"))


def test_a_transaction_stays_committed_if_expired_keys_cannot_be_removed(hosts, monkeypatch):
    def locked(alias, log_time):
        raise OperationalError("database is locked")

    monkeypatch.setattr(idempotency_table, "FORGET_EVERY", 1)
    monkeypatch.setattr(idempotency_table, "forget_expired", locked)
    assert add(hosts).result == ("made", "one")
    assert hosts.names() == ["one"]


def test_different_keys_do_not_conflict(hosts):
    with Effects(), raftlog.idempotent("k") as request:
        request.result = things(hosts.here).create(name="one").name
        hosts.on(1).catch_up()
        add(hosts, key="l", name="two")
        hosts.on(0)
    assert not request.is_repeat
    hosts.here.catch_up()
    assert hosts.names() == ["one", "two"]


@ONLY_SQLITE
def test_a_conflict_inside_an_open_transaction_ends_the_outer_transaction(hosts):
    alias = hosts.here.name

    def outer(is_first_elsewhere):
        with transaction.atomic(using=alias):
            things(hosts.all[0]).create(name="outer")
            with raftlog.idempotent("k", request_fingerprint="one") as request:
                if not request.is_repeat:
                    request.result = ("made", things(hosts.all[0]).create(name="inner").name)
                if is_first_elsewhere:
                    hosts.on(1).catch_up()
                    add(hosts)
                    hosts.on(0)
        return request

    with pytest.raises(TransactionConflict):
        outer(is_first_elsewhere=True)
    assert hosts.names() == ["one"]
    assert outer(is_first_elsewhere=False).is_repeat
    assert hosts.names() == ["one", "outer"]


def test_a_repeat_inside_an_open_transaction_keeps_the_outer_writes(hosts):
    add(hosts)
    with transaction.atomic(using=hosts.here.name):
        things(hosts.here).create(name="outer")
        with raftlog.idempotent("k", request_fingerprint="one") as request:
            things(hosts.here).create(name="inner")
    assert request.result == ("made", "one")
    assert hosts.names() == ["one", "outer"]


def test_a_key_cannot_be_used_for_another_request(hosts):
    add(hosts)
    with pytest.raises(IdempotencyKeyReused):
        add(hosts, name="two")
    assert hosts.names() == ["one"]


def test_a_failed_or_discarded_transaction_records_nothing(hosts):
    def fail():
        with raftlog.idempotent("k", request_fingerprint="one"):
            things(hosts.here).create(name="lost")
            raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        fail()
    with raftlog.idempotent("k", request_fingerprint="one") as request:
        things(hosts.here).create(name="lost")
        request.discard()
    assert hosts.keys() == hosts.names() == []
    assert not add(hosts).is_repeat


def test_a_commit_without_an_answer_is_found_by_its_key(hosts, monkeypatch):
    host = hosts.here
    commit = type(host).commit

    def lose_answer(self, *arguments):
        commit(self, *arguments)
        raise TransactionOutcomeUnknown("no answer", "id")

    monkeypatch.setattr(type(host), "commit", lose_answer)
    with pytest.raises(raftlog.exceptions.OutcomeUnknown):
        add(hosts)
    monkeypatch.setattr(type(host), "commit", commit)
    assert add(hosts).is_repeat
    assert hosts.names() == ["one"]


def test_the_decorator_calls_the_function_once_for_each_key(hosts):
    calls = []

    @raftlog.idempotent(lambda number, name: number)
    def buy(number, name):
        """Buys."""
        calls.append(name)
        return things(hosts.here).create(name=name).name

    assert [buy("n1", "one"), buy("n1", name="one"), buy("n2", "two")] == ["one", "one", "two"]
    assert hosts.names() == ["one", "two"]
    assert buy.__doc__ == "Buys."
    with pytest.raises(IdempotencyKeyReused):
        buy("n1", "other")
    with transaction.atomic(using=hosts.here.name):
        assert buy("n1", "one") == "one"
    assert calls == ["one", "two"]


def test_the_decorator_runs_the_function_again_after_a_conflict(hosts, monkeypatch):
    things(hosts.here).create(name="hot", rank=0)
    hosts.all[1].catch_up()
    if hosts.here.connection.vendor == "postgresql":  # at READ COMMITTED, the later write wins
        hosts.here.run("SET default_transaction_isolation = 'repeatable read'")
    calls = []

    @raftlog.idempotent("k")
    def bump():
        calls.append(1)
        found = things(hosts.here).get(name="hot")
        if len(calls) == 1:
            # In an empty context, the update does not belong to the idempotent transaction.
            contextvars.Context().run(things(hosts.all[1]).filter(name="hot").update, rank=5)
        found.rank += 1
        found.save(using=hosts.here.name)
        return found.rank

    assert bump() == bump() == 6
    assert len(calls) == 2


def test_wrong_use_raises_an_error_that_names_the_mistake(hosts):
    with pytest.raises(TypeError, match="only the decorator"), raftlog.idempotent(lambda: "k"):
        pass
    block = raftlog.idempotent("k")
    with block:
        pass
    with pytest.raises(TypeError, match="a new one for each"), block:
        pass
    with pytest.raises(InvalidArguments, match="printable"), raftlog.idempotent(""):
        pass
    with pytest.raises(InvalidArguments, match="cannot be replicated"), raftlog.idempotent("l") as request:
        request.result = object()
    with pytest.raises(InvalidArguments, match="limit is 1048576"), raftlog.idempotent("l") as request:
        request.result = "x" * (1 << 20)
    with pytest.raises(TypeError, match="coroutine"):

        @raftlog.idempotent("k")
        async def never():
            """It is refused when it is decorated."""


def test_a_command_may_have_an_idempotent_block(leader, declare):
    runs = []

    @declare
    def charge() -> int:
        with raftlog.idempotent("k") as request:
            if not request.is_repeat:
                runs.append(1)
                request.result = 7
        return request.result

    assert ([charge.propose(), charge.propose()], runs) == ([7, 7], [1])


def test_the_first_key_after_a_quiet_day_does_not_expire_at_once(hosts, monkeypatch):
    yesterday = clock.wall_microseconds() - idempotency_table.lifetime() - 1_000_000
    monkeypatch.setattr(idempotent_transaction, "log_time", lambda alias: yesterday)
    add(hosts)
    monkeypatch.setattr(
        idempotent_transaction, "log_time", lambda alias: clock.wall_microseconds()
    )  # of the key's entry
    assert add(hosts).is_repeat


def test_a_host_whose_clock_is_behind_does_not_shorten_a_key(hosts, monkeypatch):
    present = clock.wall_microseconds() + 2 * idempotency_table.lifetime()
    monkeypatch.setattr(idempotent_transaction, "cluster_time", lambda: present)
    add(hosts)
    monkeypatch.setattr(idempotent_transaction, "log_time", lambda alias: present + idempotency_table.lifetime())
    assert add(hosts).is_repeat


def test_keys_expire_and_are_removed_by_a_transaction(hosts, monkeypatch):
    now = [clock.wall_microseconds() + 3600 * 1_000_000]  # ahead of the clock, so that the keys get this time
    monkeypatch.setattr(idempotent_transaction, "log_time", lambda alias: now[0])
    monkeypatch.setattr(idempotency_table, "FORGET_EVERY", 1)
    add(hosts)
    add(hosts, key="l", name="two")
    now[0] += idempotency_table.lifetime() + 1
    assert not add(hosts, name="three").is_repeat
    assert hosts.keys() == ["k"]
    assert hosts.names() == ["one", "three", "two"]


def test_migrate_makes_the_table_of_idempotency_keys(make_database):
    database = make_database()
    call_command("migrate", "raftlog", database=database.connection.alias, verbosity=0)
    assert IdempotencyKey._meta.db_table in connections[database.connection.alias].introspection.table_names()
    database.assert_equal()


def test_a_conflict_before_the_block_is_raised_even_if_the_key_was_used(hosts, monkeypatch):
    """A retry holds the write lock from its beginning, so its first read can report that the lock was lost."""
    add(hosts)
    monkeypatch.setattr(idempotent_transaction, "log_time", Mock(side_effect=[WriteLockLost("cut off"), 1, 1]))
    with pytest.raises(WriteLockLost, match="cut off"):
        add(hosts)
    assert add(hosts).is_repeat


def test_the_decorator_restores_a_result_by_its_annotation_in_a_later_release_too(hosts):
    def release(*fields):
        receipt = make_dataclass("Receipt", fields)

        @raftlog.idempotent("k")
        def pay(amount) -> receipt:
            things(hosts.here).create(name=str(amount))
            return receipt(total=amount)

        return pay, receipt

    pay, receipt = release(("total", Decimal))
    assert pay(Decimal(20)) == raftlog.outcome(idempotency_key="k") == receipt(20)
    pay, receipt = release(("tax", int, 0), ("total", Decimal, 0))
    assert pay(Decimal("20.00")) == receipt(0, 20)
    pay, _ = release(("cents", int, 0))
    with pytest.raises(TypeError, match=r"has committed, but .* lacks the field 'total'"):
        pay(Decimal(20))
    assert hosts.names() == ["20"]


def test_a_new_parameter_with_a_default_does_not_make_a_repeat_another_request(hosts):
    assert raftlog.idempotent("k")(lambda item: "old")(3) == "old"
    assert raftlog.idempotent("k")(lambda item, note="": "new")(3) == "old"
