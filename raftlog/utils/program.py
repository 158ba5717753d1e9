"""The program that runs this project's management commands: `manage.py`, `django-admin`, `bugsink-manage` and so on.

Messages are written with `manage.py`. reword() inserts the real name where text leaves raftlog: in the output and
errors of subcommands, system checks, exceptions, log records and the admin.
"""

from __future__ import annotations

import functools
import logging
import os
import re
import shutil
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Final

from django.apps import apps
from django.conf import settings as django_settings
from django.core.management import get_commands
from django.db import DEFAULT_DB_ALIAS

from raftlog.exceptions import RaftlogError
from raftlog.utils import loggers

DEFAULT: Final = "manage.py"
# Not the end of a path, nor the label of a process such as "manage.py migrate (process 4711)".
_MENTION: Final = re.compile(r"(?<![\w./-])(python )?manage\.py(?= \w++(?! \(process ))")


def argv() -> list[str]:
    """Return the arguments that run a management command when its name is appended. Paths are absolute.

    For example ["/srv/venv/bin/python", "/srv/shop/manage.py"] or ["/srv/venv/bin/bugsink-manage"]. The settings module
    is not included, so pass DJANGO_SETTINGS_MODULE too.
    """
    return list(_find()[1])


def name() -> str:
    """Return the program's name for messages. The environment variable RAFTLOG_PROGRAM overrides it."""
    return os.environ.get("RAFTLOG_PROGRAM") or _find()[0]


def migrate_command(alias: str, *arguments: str) -> str:
    """Return the command that migrates the database `alias`, for messages."""
    options = [] if alias == DEFAULT_DB_ALIAS else [f"--database={alias}"]
    return " ".join([DEFAULT, "migrate", *arguments, *options])


def reword(text: str, escape: Callable[[str], str] = str) -> str:
    """Replace `manage.py` in the commands that `text` mentions with the program's name, passed through `escape`."""
    if DEFAULT not in text or (real := name()) == DEFAULT:
        return text
    needs_python = real.endswith(".py") and " " not in real
    return _MENTION.sub(lambda found: escape(f"{found[1] or ''}{real}" if needs_python else real), text)


def reword_exceptions_and_logs() -> None:
    """Apply reword() to raftlog's exceptions and log records, which come from layers that cannot import this module."""
    if name() == DEFAULT or RaftlogError.reword is reword:
        return
    RaftlogError.reword = reword
    for logger in loggers.children():  # a logger's filter does not see the records of its children
        logger.addFilter(_reword_record)


def _reword_record(record: logging.LogRecord) -> bool:
    if DEFAULT in (text := record.getMessage()):
        record.msg, record.args = reword(text), ()
    return True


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
    base = Path(getattr(django_settings, "BASE_DIR", None) or ".").absolute()
    for script in (base / DEFAULT, base.parent / DEFAULT, Path(DEFAULT).absolute()):
        if os.path.isfile(script):
            return DEFAULT, (sys.executable, str(script))
    return "django-admin", (sys.executable, "-m", "django")
