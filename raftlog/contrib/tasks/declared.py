"""Finds the tasks that this release declares, because `django.tasks` has no registry."""

import sys
from contextlib import suppress
from importlib import import_module

from django.tasks import Task

from raftlog.commands.discovery import modules_to_import


def declared_paths(given: str) -> set[str]:
    """Return the dotted paths of the tasks in the apps' `tasks` modules, in loaded modules, and in that of `given`."""
    for name in [*modules_to_import("tasks", "django.tasks"), given.rpartition(".")[0]]:
        with suppress(Exception):  # an operator must be able to discard the tasks of a module that is broken
            import_module(name)
    namespaces = [getattr(module, "__dict__", {}) for module in sys.modules.copy().values()]
    values = [value for namespace in namespaces for value in list(namespace.values())]
    # isinstance() would evaluate each of Django's lazy objects.
    return {value.module_path for value in values if issubclass(type(value), Task)}
