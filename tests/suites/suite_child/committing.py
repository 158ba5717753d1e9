"""Every TestCase commits for real, and each test database that is made gets its log and its copies.

A TestCase makes its data before each test, and flushes the tables afterwards, as a TransactionTestCase does. Nothing is
rolled back. The flush goes through the log like any other write.
"""

import functools
from contextlib import ExitStack
from typing import Any
from unittest.mock import patch

from django import test as django_test
from django.apps import apps
from django.db import connections, transaction
from django.db.backends.base.creation import BaseDatabaseCreation
from django.test import testcases

from raftlog.backends.creation import InlineTestDatabases
from suite_child import environment
from suite_child.inline import InlineCopies

# The copies of each test database of our engine, by alias.
COPIES: dict[str, Any] = {}
TRANSACTION_CONTROL = ("BEGIN", "COMMIT", "ROLLBACK")


def commit_for_real() -> None:
    """Make every TestCase commit, on any backend."""
    case = testcases.TestCase
    base = testcases.TransactionTestCase

    def set_up_class(cls):
        super(case, cls).setUpClass()

    def tear_down_class(cls):
        super(case, cls).tearDownClass()

    def fixture_setup(cls):
        if environment.VENDOR == "sqlite3":  # its rollback resets the sequences, so tests expect the same IDs each time
            for alias in cls._databases_names(include_mirrors=False):
                cls._reset_sequences(alias)
        base._fixture_setup.__func__(cls)
        with ExitStack() as stack:
            if cls.available_apps is not None:  # Django restricts the apps only after it has made the data
                apps.unset_available_apps()
                stack.callback(apps.set_available_apps, cls.available_apps)
            for alias in cls._databases_names():  # the rows may refer to each other in a cycle
                stack.enter_context(transaction.atomic(alias))
            cls.setUpTestData()

    flush = base._fixture_teardown

    def fixture_teardown(self):
        for copies in COPIES.values():
            copies.compare(self.id())
        flush(self)

    case.setUpClass = classmethod(set_up_class)
    case.tearDownClass = classmethod(tear_down_class)
    case._fixture_setup = classmethod(fixture_setup)
    case._fixture_teardown = base._fixture_teardown = fixture_teardown
    case._should_reload_connections = lambda self: False
    assert django_test.TestCase is case


def count_queries_as_in_a_transaction() -> None:
    """In a TestCase, keep `atomic(savepoint=False)` out of the log of queries.

    Such a block sends nothing inside a transaction, so the numbers in assertNumQueries() lack its BEGIN and COMMIT.
    """
    run = testcases.TestCase.run

    def unlogged(method):
        @functools.wraps(method)
        def wrapper(self, *args):
            log = transaction.get_connection(self.using).queries_log
            before = len(log)
            try:
                return method(self, *args)
            finally:
                if not self.savepoint:
                    added = [log.pop() for _ in range(len(log) - before)]
                    log.extend(query for query in reversed(added) if query["sql"] not in TRANSACTION_CONTROL)

        return wrapper

    def run_test(self, result=None):
        atomic = transaction.Atomic
        with patch.multiple(atomic, __enter__=unlogged(atomic.__enter__), __exit__=unlogged(atomic.__exit__)):
            return run(self, result)

    testcases.TestCase.run = run_test


def give_copies() -> None:
    """Give copies to each test database, from its creation until its end."""
    create, destroy = BaseDatabaseCreation.create_test_db, BaseDatabaseCreation.destroy_test_db

    @functools.wraps(create)
    def create_test_db(self, *args, **kwargs):
        alias = self.connection.alias
        if alias not in COPIES:
            COPIES[alias] = kind_of_copies(alias)(alias)
        return create(self, *args, **kwargs)

    @functools.wraps(destroy)
    def destroy_test_db(self, *args, **kwargs):
        if self.connection is connections[self.connection.alias] and self.connection.alias in COPIES:  # no test's copy
            COPIES[self.connection.alias].close()
        destroy(self, *args, **kwargs)

    # These test databases belong to the suite's own clusters.
    InlineTestDatabases.isolate = lambda self: None
    BaseDatabaseCreation.create_test_db = create_test_db
    BaseDatabaseCreation.destroy_test_db = destroy_test_db


def kind_of_copies(alias: str) -> type:
    """A cluster replicates only one alias. The project's other aliases apply their entries inline."""
    if alias != "default" or environment.LOG == "inline":
        return InlineCopies
    from suite_child.nodes import NodeCopies, ProcessCopies  # imports models: not before the apps are loaded

    return NodeCopies if environment.LOG == "nodes" else ProcessCopies


def prepare() -> None:
    commit_for_real()
    count_queries_as_in_a_transaction()
    if environment.ENGINE == "raftlog":
        give_copies()
