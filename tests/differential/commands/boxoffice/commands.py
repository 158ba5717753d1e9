"""One command, which interprets a list of steps. A step is the name of a method of Steps, and its arguments."""

import json
import time
import uuid
from contextlib import nullcontext
from importlib import import_module
from pathlib import Path

from django.conf import settings
from django.db import DatabaseError, connection, transaction
from django.db.models import F

from raftlog import command
from raftlog.commands import group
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
    transaction_id = vars(connection.atomic_blocks[0]).setdefault("transaction_id", uuid.uuid4().hex)
    note("start", name, transaction_id)
    return Steps(name, event).run(steps)


class Steps:
    """The steps of one function, which uses only the rows of one event."""

    def __init__(self, name, event):
        self.name, self.event = name, event
        self.events = Event.objects.filter(pk=event)
        self.tickets = Ticket.objects.filter(event=event)
        self.seen = []

    def run(self, steps):
        for name, *arguments in steps:
            self.seen.append([name, getattr(self, name)(*arguments)])
        return self.seen

    def sql(self, statement):
        with connection.cursor() as cursor:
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

    def use(self, app):
        return import_module(f"{app}.models").use()

    # Control

    def hook(self, number):
        transaction.on_commit(lambda: note("hook", self.name, number))

    def refuse(self):
        raise Refused(json.dumps(self.seen))

    def crash(self):
        raise KeyError(self.name)

    def set_rollback(self):
        transaction.set_rollback(True)

    def atomic(self, steps):
        with transaction.atomic():
            self.run(steps)

    def catch(self, block, steps):
        try:
            with nullcontext() if block == "bare" else transaction.atomic(savepoint=block == "savepoint"):
                self.run(steps)
        except (DatabaseError, Refused) as error:
            return type(error).__name__
        return None
