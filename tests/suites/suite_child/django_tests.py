"""One run of Django's own tests, as `python -m tests.django_suite` starts it.

`python -m suite_child.django_tests SOURCE LABEL…` writes the outcomes into the file that SUITE_RESULT names.
"""

import inspect
import os
import sys
from contextlib import ExitStack

from django.db import connections, transaction
from django.db.migrations.recorder import MigrationRecorder
from django.db.models import QuerySet
from django.test import TestCase

from suite_child import committing, outcomes

# Tests, or classes of tests, that expect to be inside a transaction. Theirs commits after the test method.
NEED_A_TRANSACTION = ("basic.tests.SelectOnSaveTests.test_select_on_save_lying_update",)


def replace_the_transaction() -> None:
    """Provide what some of Django's tests expect from the transaction of a TestCase, which `committing` removes."""
    call = TestCase._callTestMethod

    def call_test_method(self, method):
        with ExitStack() as stack:
            for alias in self._databases_names():
                if self.id().startswith("migrations."):
                    self.addCleanup(later_migration_records(alias).delete)
                if self.id().startswith(NEED_A_TRANSACTION):
                    stack.enter_context(transaction.atomic(alias))
            call(self, method)

    TestCase._callTestMethod = call_test_method


def later_migration_records(alias: str) -> QuerySet:
    """The rows that django_migrations gets from now on, which a flush would leave."""
    records = MigrationRecorder(connections[alias]).migration_qs
    return records.exclude(pk__in=list(records.values_list("pk", flat=True)))


def main() -> int:
    source, *labels = sys.argv[1:]
    os.chdir(os.path.join(source, "tests"))
    sys.path.insert(0, os.getcwd())
    import runtests

    committing.prepare()
    replace_the_transaction()
    # `runtests.py` sets this, too, before it runs anything.
    os.environ["RUNNING_DJANGOS_TEST_SUITE"] = "true"
    verbosity = int(os.environ.get("SUITE_VERBOSITY", "0"))
    # Its parameters have no defaults. All but these three are off or empty: one process, no tags, no other options.
    off = dict.fromkeys(inspect.signature(runtests.django_tests).parameters, False)
    runtests.django_tests(**off | {"verbosity": verbosity, "test_labels": labels, "parallel": 1})
    outcomes.write_report(committing.COPIES.values())
    return 0


if __name__ == "__main__":
    sys.exit(main())
