"""An application process with its host's release, which test_upgrade.py starts beside a node.

`python -m tests.processes.upgrade.load` prints "started". One thread proposes commands, and one creates rows by the
ORM, until standard input ends. Then it prints a JSON object, which maps each reference to how its write has ended.
"""

import itertools
import json
import sys
import threading
import uuid

import django

from raftlog.exceptions import OutcomeUnknown, SessionExpired
from raftlog.exceptions.base import NotInLog

PACE = 0.05  # seconds between two writes of a thread, which leave the nodes time to start


def run(write, ends, stopped):
    from django.db import close_old_connections

    prefix = f"{write.__name__} {uuid.uuid4().hex[:8]}"
    for number in itertools.count():
        reference = f"{prefix} {number}"
        try:
            write(reference)
            ends[reference] = "acknowledged"
        except NotInLog:
            ends[reference] = "not proposed"
        except SessionExpired as error:  # an upgrade must not end a session
            ends[reference] = f"SessionExpired: {error}"
        except OutcomeUnknown:
            ends[reference] = "unknown"
        except Exception as error:  # noqa: BLE001  (the test judges it)
            ends[reference] = f"{type(error).__name__}: {error}"
        close_old_connections()
        if stopped.wait(PACE):
            return


def create_item(reference):
    from upgraded_shop.models import Item

    Item.objects.create(name=reference)


def main():
    django.setup()
    from upgraded_shop.commands import view

    ends, stopped = {}, threading.Event()
    threads = [threading.Thread(target=run, args=(write, ends, stopped)) for write in (view, create_item)]
    for thread in threads:
        thread.start()
    sys.stdout.write("started\n")
    sys.stdout.flush()
    sys.stdin.read()
    stopped.set()
    for thread in threads:
        thread.join()
    sys.stdout.write(json.dumps(ends) + "\n")


if __name__ == "__main__":
    main()
