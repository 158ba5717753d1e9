"""One run of a project with one package, from its first migration to none. `python -m tests.packages` starts it.

`python -m suite_child.package` writes the outcome of each step into the file that SUITE_RESULT names.
"""

import importlib
import sys
from collections.abc import Callable
from typing import Any

import django
from django.apps import apps
from django.conf import settings
from django.core.management import call_command
from django.db import connection, models, transaction
from django.db.migrations.loader import MigrationLoader

from suite_child import committing, environment, outcomes


def main() -> int:
    django.setup()
    if environment.ENGINE == "raftlog":
        committing.give_copies()
    step("migrate", lambda: connection.creation.create_test_db(verbosity=0, autoclobber=True, serialize=False))
    note_contents("migrated")
    labels = [config.label for config in apps.get_app_configs() if config.name in entries_of(settings.PACKAGE_APPS)]
    for model in apps.get_models():
        if model._meta.app_label in labels and model._meta.managed and not model._meta.proxy:
            step(f"write {model._meta.label}", lambda model=model: write(model))
    if "project_app" in settings.PACKAGE_APPS:
        step("use", lambda: importlib.import_module("project_app.models").use())
    note_contents("written")
    for label in reversed(labels):
        if label in MigrationLoader(None).migrated_apps:
            step(f"migrate {label} zero", lambda label=label: call_command("migrate", label, "zero", verbosity=0))
    note_contents("at zero")
    outcomes.write_report(committing.COPIES.values())
    connection.creation.destroy_test_db(environment.test_name("default"), verbosity=0)
    return 0


def entries_of(names: list[str]) -> set[str]:
    """The names of these apps. INSTALLED_APPS may have the name of an app's configuration instead."""
    return {django.apps.AppConfig.create(name).name for name in names}


def step(name: str, do: Callable[[], Any]) -> None:
    """Do one step, note its outcome, and compare the hosts."""
    try:
        do()
    except Exception as error:  # noqa: BLE001 (whatever it is, the stock backend must raise the same)
        outcomes.OUTCOMES[name] = outcomes.failed(f"error {type(error).__name__}", error)
    else:
        outcomes.OUTCOMES[name] = "passed"
    for copies in committing.COPIES.values():
        copies.compare(name)


def write(model: type[models.Model]) -> None:
    """Make two rows with a value in each field, save both again, and delete one."""
    from model_bakery import baker

    baker.seed(model._meta.label)
    columns = [field.name for field in model._meta.concrete_fields if not field.is_relation and not field.primary_key]
    with transaction.atomic():
        if hasattr(model, "add_root"):  # of treebeard, whose trees are not made by save()
            made = [model.add_root(instance=baker.prepare(model, _fill_optional=columns)) for _ in range(2)]
        else:
            made = baker.make(model, _quantity=2, make_m2m=True, _fill_optional=columns)
        for instance in made:
            instance.save()
        made[0].delete()


def note_contents(moment: str) -> None:
    """Note the schema and the number of rows in each table. Both must be equal to the stock backend's."""
    database = environment.look_at(environment.test_name("default"))
    contents = database.contents()
    database.close()
    found = [" ".join(map(str, row)) for row in contents.pop("")]
    found += [f"{len(rows)} rows in {table}" for table, rows in contents.items()]
    for words in found:
        if "raftlog" not in words and "sqlite_" not in words:
            outcomes.OUTCOMES[f"{moment}: {words}"] = "passed"


if __name__ == "__main__":
    sys.exit(main())
