"""The program that runs this project's management commands: `manage.py`, `django-admin`, `bugsink-manage` and so on.

Messages always say `manage.py`. Only generated deployments need the real program.
"""

import functools
import os
import shutil
import sys
import traceback
from pathlib import Path
from typing import Final

from django.apps import apps
from django.conf import settings as django_settings
from django.core.management import ManagementUtility, get_commands
from django.db import DEFAULT_DB_ALIAS

from raftlog.utils import hints

DEFAULT: Final = "manage.py"


def argv() -> list[str]:
    """Return the arguments that run a management command when its name is appended. Paths are absolute.

    For example ["/srv/venv/bin/python", "/srv/shop/manage.py"] or ["/srv/venv/bin/bugsink-manage"]. The settings module
    is not included, so pass DJANGO_SETTINGS_MODULE too.
    """
    return list(_find()[1])


def argv_for_subprocess() -> list[str]:
    """Return argv(), but the running program only if Django is parsing its command line further up the stack.

    A script that uses call_command() may take a command's name too, as in `deploy.py migrate`, and must not run again.
    """
    callers = (frame.f_locals.get("self") for frame, _ in traceback.walk_stack(None))
    is_manager = any(isinstance(each, ManagementUtility) and each.argv[1:2] == sys.argv[1:2] for each in callers)
    return argv() if is_manager else list(_of_project()[1])


def name() -> str:
    """Return the program's name without this machine's paths, such as "bugsink-manage" or "python -m pretalx"."""
    return _find()[0]


def migrate_command(alias: str, *arguments: str) -> str:
    """Return the command that migrates the database `alias`, for messages."""
    options = [] if alias == DEFAULT_DB_ALIAS else [f"--database={alias}"]
    return hints.for_playground(" ".join([DEFAULT, "migrate", *arguments, *options]))


def _find() -> tuple[str, tuple[str, ...]]:
    return _in_use() if apps.apps_ready else (DEFAULT, (sys.executable, "-m", "django"))


@functools.cache
def _in_use() -> tuple[str, tuple[str, ...]]:
    """Return the name and the arguments of the program that is running or, in a web server, of one that would work."""
    if "".join(sys.argv[1:2]) in {*get_commands(), "help"}:
        spec = getattr(sys.modules["__main__"], "__spec__", None)
        if spec is not None and spec.name != "__main__":
            module = spec.name.removesuffix(".__main__")
            return f"python -m {module}", (sys.executable, "-m", module)
        script = Path(sys.argv[0] if os.path.isfile(sys.argv[0]) else shutil.which(sys.argv[0]) or "").absolute()
        if script.is_file():
            is_executable = script.suffix != ".py" and os.access(script, os.X_OK)
            return script.name, (str(script),) if is_executable else (sys.executable, str(script))
    return _of_project()


def _of_project() -> tuple[str, tuple[str, ...]]:
    base = Path(getattr(django_settings, "BASE_DIR", None) or ".").absolute()
    for script in (base / DEFAULT, base.parent / DEFAULT, Path(DEFAULT).absolute()):
        if os.path.isfile(script):
            return DEFAULT, (sys.executable, str(script))
    return "django-admin", (sys.executable, "-m", "django")
