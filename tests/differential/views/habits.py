"""What Django and its users do with ATOMIC_REQUESTS on `default`. test_views.py runs each in `manage.py shell`."""

import asyncio
from contextlib import suppress
from functools import partial

import pytest
from asgiref.sync import async_to_sync
from django.contrib.auth.models import User
from django.contrib.sessions.models import Session
from django.core.cache import cache
from django.db import DatabaseError, connections, transaction
from django.db.models.signals import post_save
from django.db.transaction import TransactionManagementError
from django.test import Client, TestCase

from raftlog.contrib.beside_default.django_internals.atomic_blocks import request_block
from raftlog.exceptions import InsideTransaction
from tests.differential.views.bank import commands
from tests.differential.views.bank.models import Account

ACCOUNTS = "/admin/bank/account/"


def run(name):
    Account.objects.all().delete()
    Account.objects.bulk_create([Account(pk=1, balance=100), Account(pk=2, balance=100)])
    if not User.objects.exists():
        User.objects.create_superuser("ann", password="secret")
    globals()[name]()


def in_view(function):
    Client().post("/call/", function=function)


def make_requests_atomic_on_both():
    connections.settings["replicated"]["ATOMIC_REQUESTS"] = True


def balances():
    return dict(Account.objects.values_list("pk", "balance"))


def administrator():
    client = Client()
    assert client.post("/admin/login/", {"username": "ann", "password": "secret"}).status_code == 302
    return client


def act(action, **data):
    return administrator().post(ACCOUNTS, {"action": action, "_selected_action": [1, 2], **data})


def a_refusal_names_the_cures():
    with pytest.raises(InsideTransaction, match=r"atomic\(using='replicated'\).*a command.*ATOMIC_REQUESTS"):
        in_view(lambda: Account.objects.update(balance=0))
    assert balances() == {1: 100, 2: 100}


def a_test_case_can_query_after_a_refusal():
    class Case(TestCase):
        databases = "__all__"

    Case.setUpClass()
    for write in (Account.objects.create, Account.objects.all().delete):
        with pytest.raises(InsideTransaction), transaction.atomic():
            write()
        assert balances() == {1: 100, 2: 100}
    Case.tearDownClass()


def an_async_write_is_refused():
    async def write():
        await asyncio.sleep(0)
        await Account.objects.aget_or_create(pk=3)

    with pytest.raises(InsideTransaction):
        in_view(async_to_sync(write))
    assert balances() == {1: 100, 2: 100}


def a_write_is_refused_while_autocommit_is_off():
    transaction.set_autocommit(False)
    with pytest.raises(InsideTransaction):
        Account.objects.create(pk=3)
    assert balances() == {1: 100, 2: 100}


def explicit_blocks_and_calls_commit_by_themselves():
    def view():
        with transaction.atomic(using="replicated"):
            Account.objects.get_or_create(pk=3)
        commands.open_account(4)
        commands.open_account.propose(5)
        raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        in_view(view)
    assert set(balances()) == {1, 2, 3, 4, 5}


def the_admin_deletes_selected_rows():
    assert act("delete_selected", post="yes").status_code == 302
    assert balances() == {}


def an_action_commits_all_of_its_writes_or_none():
    act("credit")
    with pytest.raises(ZeroDivisionError):
        act("credit_and_fail")
    assert balances() == {1: 101, 2: 101}


def a_plain_block_is_refused_in_an_action_without_atomic_requests():
    connections.settings["default"]["ATOMIC_REQUESTS"] = False
    with pytest.raises(InsideTransaction):
        act("credit_in_block")
    act("credit")
    assert balances() == {1: 101, 2: 101}


def an_action_fails_if_a_savepoint_or_a_package_would_keep_its_writes():
    for action, error in [
        ("preview_credit", TransactionManagementError),
        ("credit_in_package", ZeroDivisionError),
        ("credit_in_decorated_package", InsideTransaction),
    ]:
        with pytest.raises(error):
            act(action)
    assert balances() == {1: 100, 2: 100}


def a_rollback_that_passes_no_standing_write_is_allowed():
    def view():
        Account.objects.filter(pk=1).update(balance=1)
        transaction.savepoint_rollback(transaction.savepoint_create())
        local, replicated = transaction.savepoint_create(), transaction.savepoint_create("replicated")
        Account.objects.update(balance=0)
        transaction.savepoint_rollback(local)
        transaction.savepoint_rollback(replicated, "replicated")
        with transaction.atomic(using="replicated"):
            Account.objects.filter(pk=2).update(balance=2)
        transaction.savepoint_rollback(local)

    make_requests_atomic_on_both()
    in_view(view)
    assert balances() == {1: 1, 2: 2}
    assert not connections["default"].execute_wrappers


def a_transaction_that_is_rolled_back_fails_a_request_that_is_atomic_only_on_replicated():
    def view():
        with suppress(ZeroDivisionError), transaction.atomic():
            Account.objects.update(balance=0)
            raise ZeroDivisionError

    make_requests_atomic_on_both()
    connections.settings["default"]["ATOMIC_REQUESTS"] = False
    with pytest.raises(TransactionManagementError):
        in_view(view)
    assert balances() == {1: 100, 2: 100}


def a_write_of_a_request_is_refused_while_autocommit_is_off():
    def view():
        transaction.set_autocommit(False)
        Account.objects.update(balance=0)
        transaction.rollback()

    make_requests_atomic_on_both()
    connections.settings["default"]["ATOMIC_REQUESTS"] = False
    with pytest.raises(InsideTransaction, match="autocommit is off"):
        in_view(view)
    assert balances() == {1: 100, 2: 100}


def an_aborted_transaction_on_postgresql_fails_the_request():
    def view(alias):
        User.objects.create(username="bob")
        Account.objects.update(balance=0)
        with suppress(DatabaseError), connections[alias].cursor() as cursor:
            cursor.execute("SELECT 1 / 0")

    make_requests_atomic_on_both()
    for alias in ("default", "replicated"):
        with pytest.raises(TransactionManagementError):
            in_view(partial(view, alias))
        assert balances() == {1: 100, 2: 100}
        assert not User.objects.filter(username="bob").exists()


def an_action_holds_its_lock_until_its_writes_commit():
    act("credit_under_lock")
    act("credit_under_lock")
    assert balances() == {1: 102, 2: 102}


def an_action_may_propose():
    act("open_another")
    assert 99 in balances()


def a_hook_in_the_admin_waits_for_the_replicated_commit():
    def on_save(**kwargs):
        transaction.on_commit(lambda: seen.append([each.in_atomic_block for each in connections.all()]))

    seen = []
    post_save.connect(on_save, sender=Account)
    for is_atomic in (True, False):
        connections.settings["default"]["ATOMIC_REQUESTS"] = is_atomic
        assert administrator().post(f"{ACCOUNTS}1/change/", {"balance": 5}).status_code == 302
    assert seen == [[False, False]] * 2


def a_hook_is_dropped_with_either_block():
    seen = []
    for failing in ("default", "replicated", None):
        with transaction.atomic(), transaction.atomic(using="replicated"):
            transaction.on_commit(partial(seen.append, failing))
            if failing:
                transaction.set_rollback(True, using=failing)
    assert seen == [None]


def login_and_logout_change_replicated_sessions():
    Session.objects.all().delete()
    client = administrator()
    assert Session.objects.count() == 1
    client.post("/admin/logout/")
    assert Session.objects.count() == 0


def the_database_cache_stores_and_expires():
    def view():
        cache.set("kept", 1)
        cache.set("expired", 2, timeout=-1)
        assert cache.get_many(["kept", "expired"]) == {"kept": 1}
        assert cache.delete("kept")
        cache.clear()

    in_view(view)


def a_connection_getter_that_was_imported_by_name_is_redirected():
    with suppress(ZeroDivisionError):
        commands.hook_and_divide(0)
    commands.hook_and_divide(1)
    assert commands.hooks == [1]


def a_block_in_a_command_has_a_transaction_on_postgresql():
    assert commands.tenants.propose() == commands.tenants() == ["acme", ""]


def hidden_writes_are_refused_on_postgresql():
    def preview(write):
        savepoint = transaction.savepoint_create()
        write()
        transaction.savepoint_rollback(savepoint)

    def copy():
        with cursor.copy("COPY bank_account (id, balance) FROM STDIN") as stream:
            stream.write_row([3, 0])

    with connections["replicated"].cursor() as cursor:
        cursor.execute("CREATE FUNCTION clear() RETURNS void LANGUAGE sql AS 'UPDATE bank_account SET balance = 0'")
        for write in (copy, partial(cursor.execute, "SELECT clear()")):
            with pytest.raises(InsideTransaction), transaction.atomic():
                write()
            joining = transaction.atomic(using="replicated", savepoint=False)
            with pytest.raises(InsideTransaction), transaction.atomic(), joining:
                write()
            with pytest.raises(TransactionManagementError), request_block("default"), request_block("replicated"):
                preview(write)
    assert balances() == {1: 100, 2: 100}
