"""A `manage.py` that records which attributes of Django's modules and classes change after Django has defined them.

    python watched_manage.py RESULT_FILE SUBCOMMAND ...

It also compares during requests, migrations and saves, to see a replacement that is undone before the end.
`runserver` ends after its first request. Nothing here may import Django before the watch is installed.
"""

import importlib.machinery
import os
import sys
from pathlib import Path

MISSING = object()
originals = {}  # a dotted name -> (that module or class, its attributes as Django defined them)
changed = set()


class WatchingLoader(importlib.machinery.SourceFileLoader):
    def exec_module(self, module):
        super().exec_module(module)
        originals[module.__name__] = module, dict(vars(module))
        for value in list(vars(module).values()):
            # isinstance() would evaluate Django's lazy objects.
            if issubclass(type(value), type) and value.__module__ == module.__name__:
                originals[f"{module.__name__}.{value.__qualname__}"] = value, dict(vars(value))


class WatchingFinder:
    @staticmethod
    def find_spec(name, path, target=None):
        if name.partition(".")[0] != "django":
            return None
        spec = importlib.machinery.PathFinder.find_spec(name, path)
        if spec is not None and spec.origin is not None:
            spec.loader = WatchingLoader(name, spec.origin)
        return spec


def compare(**signal_arguments):
    for owner_name, (owner, before) in list(originals.items()):
        now = dict(vars(owner))
        for name in before.keys() | now.keys():
            value = now.get(name, MISSING)
            if value is not before.get(name, MISSING) and not is_cache(owner_name, name, value):
                changed.add(f"{owner_name}.{name}")


def is_cache(owner_name, name, value):
    """Python itself adds these, as it imports a submodule, warns, copies an object or reads annotations."""
    is_submodule = value is sys.modules.get(f"{owner_name}.{name}")
    return is_submodule or name in (
        "__warningregistry__",
        "__slotnames__",
        "__annotations_cache__",
        "__annotate_func__",
    )


def main(result_file):
    sys.meta_path.insert(0, WatchingFinder)
    from django.core import signals
    from django.core.management import execute_from_command_line
    from django.db.models import signals as model_signals

    def save():
        compare()
        result_file.write_text("\n".join(sorted(changed)))

    def end_runserver(**signal_arguments):
        save()
        os._exit(0)

    for signal in (
        signals.request_started,
        model_signals.pre_migrate,
        model_signals.post_migrate,
        model_signals.post_save,
    ):
        signal.connect(compare)
    if sys.argv[1] == "runserver":
        signals.request_finished.connect(end_runserver)
    execute_from_command_line()
    save()


if __name__ == "__main__":
    main(Path(sys.argv.pop(1)))
