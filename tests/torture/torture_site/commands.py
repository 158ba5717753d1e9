"""The commands of a torture run: each writes its unique reference into the ledger, whatever else it does."""

import builtins
import contextlib
import datetime
import json
import os
import random
import signal
import string
import time
import uuid
from collections.abc import Callable
from typing import Any

from django.apps import apps
from django.db import transaction
from django.db.models import F, Max
from django.utils import timezone

from raftlog import CommandContext, command
from tests.checkers.models import map_step
from tests.torture.records import frozen
from tests.torture.torture_site.models import Claim, Counter, Done, Entry, Improvised, Marker, Note, Pair
from tests.torture.worker_faults import meet_worker_fault


class Withdrawn(Exception):
    """The error that `withdraw` always raises."""


@command
def change(*, reference: str, action: str, key: str, argument: str = "null", padding: bytes = b"") -> Any:
    """One action of tests.checkers.models.KeyValueMap on one key. `argument` is JSON; `padding` only takes room."""
    pair = Pair.objects.filter(pk=key).first()
    before = frozen(json.loads(pair.value)) if pair is not None else None
    answer, after = map_step(before, action, frozen(json.loads(argument)))
    if after is not before:
        Pair.objects.update_or_create(pk=key, defaults={"value": json.dumps(after)})
    Entry.objects.create(reference=reference)
    return answer


@command
def raise_value(*, model: str, field: str, pk: int, value: int) -> None:
    """Set a field, unless it is higher already: an earlier call whose outcome is unknown may be applied late."""
    apps.get_model("torture", model).objects.filter(pk=pk, **{f"{field}__lt": value}).update(**{field: value})


@command
def claim(*, reference: str, key: str) -> bool:
    """Claim a name. The first caller gets True, and all others get an IntegrityError."""
    Claim.objects.create(pk=key, reference=reference)
    Entry.objects.create(reference=reference)
    return True


@command
def note(*, reference: str, key: str) -> bool:
    """Add a note to a pair. If the pair does not exist, the foreign key raises an IntegrityError."""
    Note.objects.create(pair_id=key)
    Entry.objects.create(reference=reference)
    return True


@command(raises=[Withdrawn])
def withdraw(*, reference: str, key: str) -> None:
    """Change a pair and the ledger, and then raise an error. No node may keep any of these changes."""
    Pair.objects.update_or_create(pk=key, defaults={"value": json.dumps(reference)})
    Entry.objects.create(reference=reference)
    raise Withdrawn(reference)


def do_job(name: str, job: str) -> int:
    """The work of a job, in a command or in a transaction. Returns the new value of the counter."""
    Counter.objects.get_or_create(name=name)
    Counter.objects.filter(name=name).update(value=F("value") + 1)
    number = Counter.objects.get(name=name).value
    Done.objects.create(job=job, number=number)
    return number


@command
def count_job(*, job: str) -> int:
    return do_job("commands", job)


def _raise_any() -> None:
    kinds = [kind for kind in vars(builtins).values() if isinstance(kind, type) and issubclass(kind, BaseException)]
    raise random.choice(kinds)("as drawn")  # one that needs other arguments raises TypeError


def _loop() -> None:
    while True:
        pass


def _loop_and_catch() -> None:
    while True:
        with contextlib.suppress(BaseException):
            _loop()


# How a call may end -> its weight.
_ENDINGS: dict[Callable[[], object], float] = {
    int: 800,
    _raise_any: 190,
    _loop: 2,
    _loop_and_catch: 1,
    lambda: time.sleep(60): 2,
    lambda: os._exit(1): 3,
    lambda: os.kill(os.getpid(), signal.SIGKILL): 3,
}


@command(time_limit=0.5)
def improvise(reference: str) -> str:
    """Store values that no second run would draw again, and then end in a random way. Returns those values."""
    in_any_order = "".join({*random.sample(string.ascii_letters, 5)})
    value = f"{timezone.now().timestamp()}/{random.random()}/{uuid.uuid4()}/{in_any_order}"
    Counter.objects.get_or_create(name="improvised")
    Counter.objects.filter(name="improvised").update(value=F("value") + 1)
    Improvised.objects.create(reference=reference, value=value)
    transaction.on_commit(lambda: Marker.objects.create(reference=reference))
    random.choices(list(_ENDINGS), list(_ENDINGS.values()))[0]()
    return value


@command(takes_context=True)
def ring(context: CommandContext, reference: str, due: datetime.datetime) -> None:
    """Record how late the call is."""
    Improvised.objects.create(reference=reference, value=str((context.now - due).total_seconds()))
    meet_worker_fault()


@command
def set_alarms(times: dict[str, datetime.datetime]) -> None:
    for reference, due in times.items():
        ring.using(run_after=due, schedule_key=reference).schedule(reference, due)


@command
def take_number(reference: str) -> int:
    """Insert the next number. The locked row never changes, so an outdated snapshot would cause no conflict."""
    Counter.objects.select_for_update().get(name="numbers")
    number: int = (Done.objects.aggregate(last=Max("number"))["last"] or 0) + 1
    Done.objects.create(job=reference, number=number)
    meet_worker_fault()
    return number
