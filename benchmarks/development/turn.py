"""Runs the step that its argument names, and prints the CPU time of that step."""

import sys
import time
from collections.abc import Callable
from functools import partial

import django
from django.apps import apps
from django.core.management import call_command
from django.db import connections
from django.test.utils import setup_databases, setup_test_environment

from benchmarks.development.project import MIGRATING_APPS
from benchmarks.large.many.suite import run_test_cases, run_transaction_tests


def migrate_each_database(*arguments: str) -> None:
    for alias in connections:
        call_command("migrate", *arguments, database=alias, verbosity=0, skip_checks=True)


def prepare_migrate() -> Callable[[], object]:
    for app in MIGRATING_APPS:
        migrate_each_database(app, "step0")
    if not apps.is_installed("raftlog"):
        return migrate_each_database
    migrate_each_database("raftlog")
    return partial(call_command, "migrate", verbosity=0, skip_checks=True)  # this covers both databases


def prepare_tests(step: str) -> Callable[[], object]:
    setup_test_environment()
    setup_databases(verbosity=0, interactive=False, serialized_aliases=set())
    models = list(apps.get_app_config("large_app").get_models())
    if step == "test_cases":
        return partial(run_test_cases, models, tests_of_class=15)
    return partial(run_transaction_tests, models)


def main(step: str) -> None:
    django.setup()
    work = prepare_migrate() if step == "migrate" else prepare_tests(step)
    began = time.process_time()
    work()
    print(time.process_time() - began)


if __name__ == "__main__":
    main(sys.argv[1])
