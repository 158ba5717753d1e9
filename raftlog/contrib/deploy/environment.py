"""The environment variables of the services, which must give them the same settings as this process has."""

import os
import re
import subprocess
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Final, NamedTuple

from django.conf import settings as django_settings
from django.core.exceptions import ImproperlyConfigured

from raftlog.conf import Settings
from raftlog.conf.locations import sqlite_file
from raftlog.contrib.deploy.release_link import through_link
from raftlog.utils import program

ALWAYS: Final = re.compile(r"RAFTLOG_\w+|DJANGO_\w+|PYTHONPATH|PG(HOST|PORT|USER|PASSWORD|PASSFILE|SERVICE|SSL\w+)")
# If one of these differed between processes, a service could use another database, or run unprotected.
MUST_BE_FIXED: Final = frozenset(
    {"DATABASES", "RAFTLOG", "SECRET_KEY", "SECRET_KEY_FALLBACKS", "ALLOWED_HOSTS", "DEBUG"}
    | {"INSTALLED_APPS", "STORAGES", "MEDIA_ROOT", "STATIC_ROOT"}
)


class ServiceEnvironment(NamedTuple):
    variables: dict[str, str]
    notes: list[str]  # for the operator


def service_environment(names: Iterable[str]) -> ServiceEnvironment:
    """Return raftlog's and Django's variables, and those in `names`.

    A service starts with an almost empty environment, so this loads the settings in such a process and compares them.
    Raises ImproperlyConfigured if they differ.
    """
    if unset := [name for name in names if name not in os.environ]:
        raise ImproperlyConfigured(f"--env {unset[0]}: that variable is not set here.")
    variables = {name: value for name, value in os.environ.items() if ALWAYS.fullmatch(name) or name in names}
    variables["DJANGO_SETTINGS_MODULE"] = django_settings.SETTINGS_MODULE
    from_systemd = {name: os.environ[name] for name in ("PATH", "HOME", "LANG") if name in os.environ}
    here, in_service = _settings_in({**os.environ, **variables}), _settings_in(from_systemd | variables)
    different = _differing(here, in_service)
    # Loaded last, so that a setting with the time differs here too. So does one that copies the whole environment.
    again = _settings_in({**os.environ, **variables, "UNUSED_VARIABLE": "1"}) if different else here
    per_process = (_differing(here, again) & here.keys() & in_service.keys()) - MUST_BE_FIXED
    if lacking := sorted(different - per_process):
        raise ImproperlyConfigured(
            f"The services would get other values for {', '.join(lacking)} than this shell. Pass --env NAME for each "
            "environment variable that the settings read. A random SECRET_KEY must be replaced by a fixed one."
        )
    note = (
        f"Each process has its own value for {', '.join(sorted(per_process))}, which could not be compared. "
        "Pass --env NAME for each environment variable that is read there."
    )
    return ServiceEnvironment(variables, [note] if per_process else [])


def for_every_release(variables: Mapping[str, str], settings: Settings) -> dict[str, str]:
    """Return the variables with their paths leading through the release's link.

    A path to the data stays as it is, because the next release would not have those files.
    """
    data = [settings.data_dir, sqlite_file(settings.database), django_settings.MEDIA_ROOT]
    real_paths = [Path(path).resolve() for path in data if path]

    def convert(name: str, part: str) -> str:
        leads_to_data = os.path.isabs(part) and any(path.is_relative_to(Path(part).resolve()) for path in real_paths)
        return part if leads_to_data and name != "PYTHONPATH" else through_link(part)

    return {
        name: os.pathsep.join(convert(name, part) for part in value.split(os.pathsep))
        for name, value in variables.items()
    }


def _differing(one: Mapping[str, str], other: Mapping[str, str]) -> set[str]:
    return {name for name in {*one, *other} if one.get(name) != other.get(name)}


def _settings_in(environment: Mapping[str, str]) -> dict[str, str]:
    """Return the settings that differ from Django's defaults, as text without memory addresses."""
    done = subprocess.run(
        [*program.argv(), "diffsettings"],
        env={**environment, "PYTHONHASHSEED": "0"},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        check=False,
    )
    if done.returncode:
        error = "".join(done.stderr.strip().splitlines()[-1:])
        raise ImproperlyConfigured(
            f"The services could not load the settings: {error}\nPass --env NAME for each environment variable that "
            "the settings read."
        )
    _, *parts = re.split(r"^([A-Z][A-Z0-9_]*) = ", re.sub(r" at 0x[0-9a-f]+", "", done.stdout), flags=re.MULTILINE)
    return dict(zip(parts[::2], parts[1::2], strict=True))
