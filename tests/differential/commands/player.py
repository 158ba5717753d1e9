"""Plays rounds in `manage.py shell`: as commands on raftlog, and in atomic() on Django's own backend."""

import asyncio
import json
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from django.conf import settings
from django.db import connections, transaction

from raftlog.apply.failures import read_failure
from raftlog.apply.metadata.tables import ScheduledCall
from raftlog.exceptions import CommandFailed
from tests.differential.commands.boxoffice.commands import PAUSED, Refused, Steps, pause, perform
from tests.differential.commands.boxoffice.models import Event, Ticket
from tests.differential.commands.programs import EVENTS
from tests.waiting import wait_until

PAUSE = 0.25  # seconds for which the worker is kept busy, so that calls queue up


def main(directory):
    found = {}
    for round_ in json.loads(Path(directory, "rounds.json").read_text()):
        found |= play(round_)
    Path(directory, "found.json").write_text(json.dumps(found))


def play(round_):
    """Return the outcome of each call and of the transaction, and the rows afterwards."""
    with transaction.atomic(using=settings.ALIAS):
        Event.objects.all().delete()
        Event.objects.bulk_create(Event(pk=event, stock=3) for event in EVENTS)
    found, futures, name = {}, [], round_["name"]

    def start_calls():
        found.update(callers.submit(one_by_one, round_["alone"], round_["method"]).result())
        futures.append(callers.submit(together, round_))

    @transaction.atomic(using=settings.ALIAS)
    def ordinary_transaction(before, seconds, after):
        steps = Steps(f"{name}, transaction", 1, using=settings.ALIAS)
        steps.run(before)
        start_calls()
        time.sleep(seconds)
        return steps.run(after)

    with ThreadPoolExecutor(1) as callers:
        if round_["transaction"]:
            found[f"{name}, transaction"] = attempt(ordinary_transaction, **round_["transaction"])
        else:
            start_calls()
        found |= futures[0].result()
        callers.submit(connections.close_all).result()
    return found | {f"{name}, rows of {table}": rows for table, rows in contents().items()}


@transaction.atomic
def in_atomic(*call):
    result = perform.function(*call)
    connection = connections[settings.ALIAS]
    # The one intended difference. After a caught error of raw SQL, PostgreSQL turns COMMIT into a rollback. Django does
    # not notice, and would run the hooks of changes that were never committed. A call must not run them.
    if connection.vendor == "postgresql" and connection.connection.info.transaction_status.name == "INERROR":
        transaction.set_rollback(True)
    return result


def one_by_one(calls, method):
    if method == "direct":
        function = perform if settings.IS_REPLICATED else transaction.atomic(perform.function)
    else:
        function = perform.propose if settings.IS_REPLICATED else in_atomic
    return {call[0]: attempt(function, *call) for call in calls}


def scheduled(calls):
    """Return the name of each call's error, or None. The results are in the journal."""
    errors = dict.fromkeys(name for name, *_ in calls)
    if not settings.IS_REPLICATED:
        for call in calls:
            try:
                in_atomic(*call)
            except Exception as error:  # noqa: BLE001  (the other side must raise the same)
                errors[call[0]] = type(error).__name__
        return errors
    with transaction.atomic(using=settings.ALIAS):  # so that they are due together
        for call in calls:
            perform.using(schedule_key=call[0]).schedule(*call)
    rows = ScheduledCall.objects.filter(key__in=errors)
    wait_until(lambda: not rows.filter(failed_at=0).exists(), timeout=60)
    return errors | {row.key: read_failure(bytes(row.failure)).name.rpartition(".")[2] for row in rows}


async def at_once(calls):
    results = await asyncio.gather(*(perform.apropose(*call) for call in calls), return_exceptions=True)
    return {call[0]: describe(result) for call, result in zip(calls, results, strict=True)}


async def behind_a_pause(calls):
    pausing = asyncio.create_task(pause.apropose())
    while not (PAUSED.exists() or pausing.done()):
        await asyncio.wait([pausing], timeout=0.01)
    asyncio.get_running_loop().call_later(PAUSE, PAUSED.unlink)
    found = await at_once(calls)
    await pausing
    return found


def together(round_):
    if round_["method"] == "schedule":
        return scheduled(round_["together"])
    if not settings.IS_REPLICATED or not round_["together"]:
        return one_by_one(round_["together"], round_["method"])
    return asyncio.run((at_once if round_["transaction"] else behind_a_pause)(round_["together"]))


def attempt(function, *arguments, **options):
    try:
        return function(*arguments, **options)
    except Exception as error:  # noqa: BLE001  (the other side must raise the same)
        return describe(error)


def describe(result):
    if isinstance(result, Refused):
        return f"Refused after {result}"
    if isinstance(result, CommandFailed):
        return result.type_name.rpartition(".")[2]
    return type(result).__name__ if isinstance(result, Exception) else result


def contents():
    """Generated keys are left out, because a call that is retried skips some. Of other tables, the rows are counted."""
    columns = {Event._meta.db_table: "id, stock", Ticket._meta.db_table: "event_id, seat"}
    rows, connection = {}, connections[settings.ALIAS]
    with connection.cursor() as cursor:
        for table in connection.introspection.django_table_names(only_existing=True):
            if not table.startswith("raftlog"):
                cursor.execute(f'SELECT {columns.get(table, "count(*)")} FROM "{table}"')
                rows[table] = sorted(cursor.fetchall())
    return rows
