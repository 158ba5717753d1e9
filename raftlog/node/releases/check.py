"""Tries a new release in a process of its own, before the node gives up the release that works.

That process is the node's own command line with `--check-release`. It loads the project, runs the system checks, and
prints a CheckedRelease. It may run another version of raftlog, so that struct's fields are read by name.
"""

import subprocess
from collections.abc import Callable
from functools import partial
from typing import Final

import msgspec
from django.db import DEFAULT_DB_ALIAS, DatabaseError, connections

import raftlog
from raftlog.client.loaded_release import LoadedRelease, own_release
from raftlog.client.own_database import is_own_database
from raftlog.conf import Settings
from raftlog.conf.aliases import other_databases
from raftlog.django_internals.migrations import migration_plan
from raftlog.exceptions import RaftlogError
from raftlog.node.releases.launch import Launch
from raftlog.operations.ask import fetch_status, in_parallel
from raftlog.operations.status.migrations import describe_unapplied, find_unapplied
from raftlog.raft.transport.connection_failures import FailureCause, failure_of
from raftlog.utils import clock
from raftlog.utils.redaction import without_credentials

CHECK_TIMEOUT: Final = 120.0  # seconds
POLL_INTERVAL: Final = 0.2  # seconds between checks whether the node is stopping
MAX_ERROR: Final = 300  # characters
_PREFIX: Final = "raftlog has checked the release: "  # the project may print other lines
_REFUSALS: Final = (FailureCause.WRONG_SECRET, FailureCause.WRONG_CERTIFICATE)


class CheckedRelease(msgspec.Struct, frozen=True):
    version: str  # of raftlog
    identity: dict[str, str] = {}  # see _identity()
    refusal: str = ""  # why the node must not follow, with the remedy
    loaded: LoadedRelease = LoadedRelease()


class CheckFailed(RaftlogError):
    """The new release has not started. The message may quote the project's own error."""


# In the new release


def describe_release(settings: Settings) -> str:
    """Return the line that the checking process prints. It changes nothing."""
    checked = CheckedRelease(raftlog.__version__, _identity(settings), _find_refusal(settings), own_release())
    return _PREFIX + msgspec.json.encode(checked).decode()


def _identity(settings: Settings) -> dict[str, str]:
    """Return the settings that a release must not change.

    With other values, the node would become a different one, or might be unable to listen.
    """
    return {
        "DATA_DIR": str(settings.data_dir.resolve()),
        "NODE_ID": settings.node_id,
        "CLUSTER": settings.cluster,
        "DATABASE": settings.database,
        "ADDRESS": settings.address,
        "BIND": "{}:{}".format(*settings.bind),
    }


def _find_refusal(settings: Settings) -> str:
    if not is_own_database(settings):
        return f"the new release has another database. Correct DATABASES[{settings.database!r}], or restart the node"
    peers = [node_id for node_id in settings.members if node_id != settings.node_id]
    answers = in_parallel(partial(_is_refused_by, settings), peers)
    if refusing := [peer for peer in peers if answers.get(peer)]:
        return (
            f"{', '.join(refusing)} would reject the new release's secrets or certificate. Rotate them in steps, so "
            "that the nodes always have one in common"
        )
    try:
        return describe_unapplied(settings.database, find_unapplied(settings.database)) or _default_refusal(settings)
    except DatabaseError:
        return "the applied migrations cannot be read. The node tries again once the databases answer"


def _is_refused_by(settings: Settings, peer: str) -> bool:
    """Return whether the peer refuses a connection with these settings.

    A peer that is down refuses nothing, because the node waits for every voter anyway.
    """
    try:
        fetch_status(settings, settings.members[peer])
    except RaftlogError as error:
        return failure_of(error).cause in _REFUSALS
    return False


def _default_refusal(settings: Settings) -> str:
    """Return why the release must wait for a migration of an unreplicated `default` database, or "".

    That database matters because a command may read its models. Raises DatabaseError.
    """
    if DEFAULT_DB_ALIAS not in other_databases(settings.database):
        return ""
    plan = migration_plan(connections[DEFAULT_DB_ALIAS])
    return f"DATABASES['default'] lacks the migration {plan[0][0]}. Run `manage.py migrate`" if plan else ""


# In the node


def check_release(settings: Settings, launch: Launch, is_cancelled: Callable[[], bool]) -> CheckedRelease:
    """Run the checking process, and return what it has found. Raises CheckFailed."""
    try:
        output = _run(launch, is_cancelled)
        line = next(line for line in output.splitlines() if line.startswith(_PREFIX))
        checked = msgspec.json.decode(line.removeprefix(_PREFIX), type=CheckedRelease)
    except OSError as error:
        raise CheckFailed(str(error)) from error
    except (StopIteration, msgspec.DecodeError) as error:
        raise CheckFailed("it has ended without the result of the check") from error
    return msgspec.structs.replace(checked, refusal=_describe_other_node(settings, checked) or checked.refusal)


def _describe_other_node(settings: Settings, checked: CheckedRelease) -> str:
    """Return why the new release would be a different node, by its raftlog version or its identity, or "".

    A new version of raftlog may raise the feature version for good, so only an operator starts it.
    """
    if checked.version != raftlog.__version__:
        return f"raftlog has changed from {raftlog.__version__} to {checked.version}. Upgrade one host at a time"
    for key, own in _identity(settings).items():
        if (new := checked.identity.get(key)) != own:
            return f"the new release changes {key} from {own} to {new}. Set RAFTLOG[{key!r}], or restart the node"
    return ""


def _run(launch: Launch, is_cancelled: Callable[[], bool]) -> str:
    """Return the output of the checking process. Raises CheckFailed, OSError."""
    environment = launch.environment()
    environment.pop("NOTIFY_SOCKET", None)
    deadline = clock.monotonic() + CHECK_TIMEOUT
    with subprocess.Popen(
        launch.check_command(),
        cwd=launch.directory,
        env=environment,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        encoding="utf-8",
        errors="replace",
        start_new_session=True,  # Ctrl-C is for the node
    ) as process:
        while clock.monotonic() < deadline and not is_cancelled():
            try:
                output, errors = process.communicate(timeout=POLL_INTERVAL)
            except subprocess.TimeoutExpired:
                continue
            if process.returncode:
                raise CheckFailed(_summary_of(errors) or f"exit code {process.returncode}")
            return output
        process.kill()
    raise CheckFailed(f"it has not loaded within {CHECK_TIMEOUT:g} s")


def _summary_of(errors: str) -> str:
    """Return the first error of the system checks, or else the last line, which names an exception."""
    lines = errors.strip().splitlines() or [""]
    heading = next((number for number, line in enumerate(lines[:-1]) if line in ("CRITICALS:", "ERRORS:")), None)
    line = lines[-1] if heading is None else lines[heading + 1]
    return without_credentials(line.strip())[:MAX_ERROR].rstrip(".")
