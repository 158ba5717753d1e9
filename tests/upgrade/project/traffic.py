"""An application process: `python -P -m tests.upgrade.project.traffic NAME` uses the API until its input ends.

It prints a line of JSON after each round of calls. Any error ends the process, because no request may fail during an
upgrade.
"""

import contextlib
import itertools
import json
import queue
import select
import sys
import threading
import time
from datetime import timedelta

import django
from django.db import transaction

django.setup()

import raftlog  # noqa: E402
from raftlog.contrib.feed import Change, changes  # noqa: E402
from raftlog.contrib.locks import lock  # noqa: E402
from tests.upgrade.project.commands import add_note, reject_note  # noqa: E402
from tests.upgrade.project.models import Note, Tally  # noqa: E402

SHORTEST_PAUSE = 1.0  # seconds between two rounds
LONGEST_PAUSE = 5.0
TIMEOUT = 120  # seconds to wait for the lock or the feed


class FeedFollower:
    """Follows this host's feed from its beginning, which the host's earlier build may have written."""

    def __init__(self):
        self._arrived = queue.SimpleQueue()
        self._seen = set()
        threading.Thread(target=self._follow, daemon=True).start()

    def _follow(self):
        for change in changes(since=0, models=[Note]):
            if isinstance(change, Change):
                for row in change.rows:
                    self._arrived.put(row.pk)

    def wait_for(self, keys):
        while not self._seen.issuperset(keys):
            self._seen.add(self._arrived.get(timeout=TIMEOUT))


def write_notes(prefix, number):
    """Add a note in each possible way. Returns their primary keys by text, with None for a call that still waits."""
    notes = {}
    text = f"{prefix} command"
    notes[text] = add_note.propose(text=text)

    text = f"{prefix} row"
    notes[text] = Note.objects.create(text=text).pk

    text = f"{prefix} waiting call"
    add_note.using(run_after=timedelta(seconds=1)).schedule(text=text)
    notes[text] = None

    # Every process uses the same keys, so one build gets the results that the other has stored.
    text = f"key {number}"
    notes[text] = add_note.using(idempotency_key=text).propose(text=text)
    return notes


def fail_a_command(text):
    with contextlib.suppress(ValueError):
        reject_note.propose(text=text)
        raise AssertionError("the command's exception did not reach its caller")


def count_under_lock():
    """The read is outside the transaction, so only the lock prevents a lost update."""
    with lock("tally", timeout=TIMEOUT) as lease:
        tally, _ = Tally.objects.get_or_create(pk=1)
        assert lease.token > tally.token
        with transaction.atomic():
            lease.guard("tally")
            Tally.objects.update(count=tally.count + 1, token=lease.token)


def main(name):
    feed = FeedFollower()
    for number in itertools.count():
        began = time.monotonic()
        notes = write_notes(f"{name} {number}", number)
        fail_a_command(f"{name} {number} rejected")
        count_under_lock()
        feed.wait_for(set(Note.objects.values_list("pk", flat=True)))
        print(json.dumps({"package": raftlog.__file__, "notes": notes}), flush=True)
        # A slow round means a busy machine, where the traffic must leave processor time for the subcommands.
        pause = min(SHORTEST_PAUSE + 3 * (time.monotonic() - began), LONGEST_PAUSE)
        has_input_ended = select.select([sys.stdin], [], [], pause)[0]
        if has_input_ended:
            return


if __name__ == "__main__":
    main(sys.argv[1])
