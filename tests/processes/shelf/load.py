"""An application process with writers. processes/test_write_lock.py starts it beside a node, and reads its report.

`python -m tests.processes.shelf.load KIND THREADS COUNT` has THREADS threads, each of which calls the method KIND until
it has done its work COUNT times. With COUNT 0 they continue until standard input ends. The first line that it prints is
"started", the last one is the report: a JSON object with the fields of main().
"""

import json
import sys
import threading
import traceback

import django
from django.db import OperationalError, connection, transaction
from django.db.models import F

from raftlog import retry_on_conflict
from raftlog.apply.transactions.results import ApplyStatus
from raftlog.utils import clock


class Load:
    """The threads and their counts. The methods from `increment` on are the kinds of work."""

    def __init__(self, kind, threads, count):
        self.work = getattr(self, kind)  # called with the thread's number; returns False if nothing was done
        self.count = count
        self.stopped = threading.Event()  # set by main() when standard input ends
        # All threads change these, while they hold `lock`. Counts only grow.
        self.lock = threading.Lock()
        self.conflicts = self.refused = 0
        self.waits = []  # the seconds of each work that was done
        self.errors = []  # the traceback of each thread that failed
        self.seconds = []  # how long each thread ran
        # The name under which through_migrations() last found the table, which a migration renames.
        # Any thread sets it, without the lock: a wrong name costs one refusal.
        self.table = "shelf_book"
        self.threads = [threading.Thread(target=self.run, args=(number,)) for number in range(threads)]
        self.count_conflicts()

    def count_conflicts(self):
        """Count them where the apply result arrives: the code above retries a transaction, and raises nothing."""
        from raftlog.client.node_log import log_for

        log = log_for("default")
        commit = log.commit

        def counting(*arguments):
            apply_result = commit(*arguments)
            with self.lock:
                self.conflicts += apply_result.kind != ApplyStatus.APPLIED
            return apply_result

        log.commit = counting

    @staticmethod
    @retry_on_conflict
    def retried(work, *arguments):
        with transaction.atomic():
            work(*arguments)

    def increment(self, number):
        from tests.processes.shelf.models import Book

        Book.objects.filter(title="hot").update(hits=F("hits") + 1)

    def read_then_write(self, number):
        from tests.processes.shelf.views import hit

        self.retried(hit, None, "hot")

    def script(self, number):
        """Write as a Celery task does: nobody would run it again."""
        from tests.processes.shelf.models import Book

        with transaction.atomic():
            Book.objects.create(title=f"{threading.get_ident()}-{clock.monotonic()}")
            Book.objects.filter(title="hot").update(hits=F("hits") + 1)

    def through_migrations(self, number):
        """Write as code does that knows the first migration's columns, and finds the table under either name."""
        clock.sleep(0.01)  # leave the machine to the migration
        try:
            with connection.cursor() as cursor:
                cursor.execute(f"UPDATE {self.table} SET hits = hits + 1 WHERE title = %s", [f"w{number}"])
                assert cursor.rowcount == 1
        except OperationalError as error:
            if "no such table" in str(error):
                self.table = "shelf_volume" if self.table == "shelf_book" else "shelf_book"
            elif "nothing was done" not in str(error):
                raise
            return False
        return True

    def run(self, number):
        """The main function of a thread."""
        began = clock.monotonic()
        done = 0
        try:
            while not self.stopped.is_set() and (not self.count or done < self.count):
                start = clock.monotonic()
                was_done = self.work(number) is not False
                with self.lock:
                    if was_done:
                        self.waits.append(clock.monotonic() - start)
                    else:
                        self.refused += 1
                done += was_done
        except Exception:  # noqa: BLE001  (the test prints it)
            with self.lock:
                self.errors.append(traceback.format_exc())
        finally:
            with self.lock:
                self.seconds.append(clock.monotonic() - began)
            connection.close()

    def main(self):
        for thread in self.threads:
            thread.start()
        print("started", flush=True)
        if not self.count:
            sys.stdin.read()
            self.stopped.set()
        for thread in self.threads:
            thread.join()
        waits = sorted(self.waits) or [0.0]
        print(
            json.dumps(
                {
                    "done": len(self.waits),
                    "conflicts": self.conflicts,
                    "refused": self.refused,
                    "slowest thread": round(max(self.seconds), 2),
                    "fastest thread": round(min(self.seconds), 2),
                    "median wait": round(waits[len(waits) // 2], 3),
                    "longest wait": round(waits[-1], 3),
                    "errors": self.errors[:2],
                }
            ),
            flush=True,
        )


if __name__ == "__main__":
    django.setup()
    Load(sys.argv[1], int(sys.argv[2]), int(sys.argv[3])).main()
