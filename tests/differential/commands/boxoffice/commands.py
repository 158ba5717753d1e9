"""One command, which interprets a list of steps. A step is the name of a method of Steps, and its arguments."""

import json
import time
import uuid
from importlib import import_module
from pathlib import Path

from django.conf import settings
from django.db import DatabaseError, connections, transaction
from django.db.models import F

from raftlog import command
from raftlog.commands.running import group
from tests.differential.commands.boxoffice.models import Event, Ticket

group.GROUP_TIME = 2.0  # so that calls share a transaction on a busy machine too
PAUSED = Path(settings.JOURNAL).with_name("paused")


class Refused(Exception):
    pass


def note(*record):
    """Append to a file, which no rollback undoes."""
    with open(settings.JOURNAL, "a") as journal:
        journal.write(json.dumps(record) + "\n")


@command(time_limit=30)
def pause() -> None:
    """Keep the worker busy until the caller removes the file."""
    PAUSED.touch()
    while PAUSED.exists():
        time.sleep(0.01)


@command(raises=[Refused], time_limit=30)
def perform(name: str, event: int, steps: list) -> list:
    transaction_id = vars(connections[settings.ALIAS].atomic_blocks[0]).setdefault("transaction_id", uuid.uuid4().hex)
    note("start", name, transaction_id)
    seen = Steps(name, event).run(steps)
    note("return", name, seen)  # nobody receives the result of a scheduled call
    return seen


def run_steps(function, steps):
    function.run(steps)


# These are decorated at import, like the functions of a package, and so before any command runs.
HELPERS = {
    "@atomic": transaction.atomic(run_steps),
    "@atomic()": transaction.atomic()(run_steps),
    "@atomic(savepoint=False)": transaction.atomic(savepoint=False)(run_steps),
    "@atomic(durable=True)": transaction.atomic(durable=True)(run_steps),
}
BLOCK_OPTIONS = {"savepoint": {}, "no savepoint": {"savepoint": False}, "durable": {"durable": True}}


class Steps:
    """The steps of one function, which uses only the rows of one event.

    A command names no alias. An ordinary transaction passes `using`, as it must beside `default`.
    """

    def __init__(self, name, event, using=None):
        self.name, self.event, self.using = name, event, using
        self.events = Event.objects.filter(pk=event)
        self.tickets = Ticket.objects.filter(event=event)
        self.seen = []

    def run(self, steps):
        for name, *arguments in steps:
            self.seen.append([name, getattr(self, name)(*arguments)])
        return self.seen

    def sql(self, statement):
        with connections[settings.ALIAS].cursor() as cursor:
            cursor.execute(statement)

    # Locks

    def lock_row(self, *options):
        return [event.stock for event in self.events.select_for_update(**dict.fromkeys(options, True))]

    def lock_advisory(self):
        self.sql(f"SELECT pg_advisory_xact_lock({self.event})")

    def lock_table(self):
        """Take the lock of a migration."""
        self.sql("LOCK TABLE boxoffice_ticket")

    # Rows

    def count(self):
        return self.tickets.count()

    def read(self):
        return self.events.get().stock

    def sell(self):
        return Ticket.objects.create(event_id=self.event, seat=100 + self.count()).seat

    def create(self, seat):
        Ticket.objects.create(event_id=self.event, seat=seat)

    def insert(self, seat):
        """Unlike create(), this does not mark the atomic() block for rollback if it fails."""
        self.sql(f"INSERT INTO boxoffice_ticket (event_id, seat) VALUES ({self.event}, {seat})")

    def get_or_create(self, seat):
        return Ticket.objects.get_or_create(event_id=self.event, seat=seat)[1]

    def delete(self, seat):
        return self.tickets.filter(seat=seat).delete()[0]

    def update(self, amount):
        return self.events.update(stock=F("stock") + amount)

    def save(self, amount):
        event = self.events.get()
        event.stock += amount
        event.save()

    def create_orphan(self):
        """Violate a deferred constraint."""
        Ticket.objects.create(event_id=-self.event, seat=0)

    def delete_orphans(self):
        return Ticket.objects.filter(event=-self.event).delete()[0]

    def use(self, app, function="use"):
        return getattr(import_module(f"{app}.models"), function)()

    # Control

    def hook(self, number):
        transaction.on_commit(lambda: note("hook", self.name, number), self.using)

    def refuse(self):
        raise Refused(json.dumps(self.seen))

    def crash(self):
        raise KeyError(self.name)

    def set_rollback(self):
        transaction.set_rollback(True, self.using)

    def get_rollback(self):
        return transaction.get_rollback(self.using)

    def atomic(self, steps, block="savepoint"):
        """Run the steps in one of HELPERS or BLOCK_OPTIONS."""
        if block in HELPERS:
            HELPERS[block](self, steps)
        else:
            with transaction.atomic(self.using, **BLOCK_OPTIONS[block]):
                self.run(steps)

    def catch(self, block, steps):
        try:
            if block == "bare":
                self.run(steps)
            else:
                self.atomic(steps, block)
        except (DatabaseError, Refused, RuntimeError) as error:  # a nested durable block raises RuntimeError
            return type(error).__name__
        return None

    def savepoint(self, ending, steps):
        """Run the steps after a savepoint, and end with "commit" or "rollback". An error is always rolled back."""
        savepoint = transaction.savepoint_create(self.using)
        error = self.catch("bare", steps)
        if error:
            transaction.set_rollback(False, self.using)
        if error or ending == "rollback":
            transaction.savepoint_rollback(savepoint, self.using)
        else:
            transaction.savepoint_commit(savepoint, self.using)
        return error
