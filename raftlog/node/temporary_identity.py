"""Makes this host a temporary learner before its node starts, by choosing a name and an address for it."""

import re
import secrets
import socket
from collections.abc import Iterable
from typing import Final

import msgspec
from django.core.exceptions import ImproperlyConfigured

from raftlog import conf
from raftlog.conf.addresses import parse_address
from raftlog.conf.temporary import FILE_NAME, TemporaryIdentity, read_identity
from raftlog.exceptions.storage import IdentityMismatch
from raftlog.exceptions.transport import TransportError
from raftlog.node.from_settings import vendor_of
from raftlog.operations.certificates import make_own_certificates
from raftlog.raft.log.data_directory import LOCK, METADATA, replace_file
from raftlog.raft.log.filesystem import RealFileSystem
from raftlog.snapshots.unreplicated import refuse_unreplicated
from raftlog.utils import clock

MAX_HOST_NAME: Final = 55  # characters, so that the whole name has at most 64
ROUTE_TIMEOUT: Final = 30.0  # seconds; the name of a container resolves only once that container has started
# Stands for an address that the settings do not give.
_UNKNOWN: Final = TemporaryIdentity("temporary-learner", "ws://temporary-learner.invalid:1")


def become_temporary(bind: tuple[str, int] | None) -> conf.Settings:
    """Record an identity in the data directory, and return the settings that follow from it.

    A directory that an earlier run has left keeps its name and its data. `bind` overrides the setting BIND.

    Raises:
        ImproperlyConfigured: The database is not SQLite, or the settings name no cluster.
        IdentityMismatch, DirectoryInUse: The data directory is a permanent member's, or a node is running in it.
        DatabaseNotAdopted: The database has rows that are in no log.
        TransportError: There is no route to any member.
    """
    settings = conf.load_settings(identity=_UNKNOWN)  # noqa: TID251
    _refuse_unsuitable(settings)
    _refuse_permanent_member(settings)  # before the lock, whose error would advise to stop that member
    address = _choose_address(settings, bind)
    filesystem, directory = RealFileSystem(), settings.data_dir
    if not directory.exists():
        filesystem.make_directory(str(directory))
    lock = filesystem.lock(str(directory / LOCK))
    try:
        _refuse_permanent_member(settings)  # one may have used the directory meanwhile
        identity = TemporaryIdentity(_choose_name(settings), address)
        replace_file(filesystem, str(directory / FILE_NAME), msgspec.json.encode(identity))
        (directory / FILE_NAME).chmod(0o644)  # for every user who may enter the directory to reach the socket
        filesystem.sync_directory(str(directory))
    finally:
        lock.release()
    conf.forget_settings()
    settings = conf.current_settings()
    if settings.uses_tls and settings.tls_certificate is None:
        make_own_certificates(settings)
    return settings


def _refuse_unsuitable(settings: conf.Settings) -> None:
    if (vendor := vendor_of(settings)) != "sqlite":
        raise ImproperlyConfigured(
            f"A temporary learner requires SQLite, but DATABASES[{settings.database!r}] is {vendor}. Give this host a "
            "database server and a NODE_ID, and add it with `manage.py raft add --learner`."
        )
    if "MEMBERS" not in conf.given_settings():
        raise ImproperlyConfigured(
            "A temporary learner joins an existing cluster, but the settings name none. List the voters in "
            "RAFTLOG['MEMBERS'] or RAFTLOG_MEMBERS."
        )
    refuse_unreplicated(settings)


def _refuse_permanent_member(settings: conf.Settings) -> None:
    if (settings.data_dir / METADATA).exists() and not read_identity(settings.data_dir):
        raise IdentityMismatch(
            f"{settings.data_dir} is the data directory of a permanent member. Run its node without --temporary, or "
            "give the temporary learner a DATA_DIR and a database of its own"
        )


def _choose_name(settings: conf.Settings) -> str:
    if earlier := read_identity(settings.data_dir):
        return earlier.node_id
    host_name = re.sub(r"[^\w-]", "-", socket.gethostname().partition(".")[0], flags=re.ASCII)
    return f"{host_name[:MAX_HOST_NAME]}-{secrets.token_hex(4)}"


def _choose_address(settings: conf.Settings, bind: tuple[str, int] | None) -> str:
    """Return ADDRESS, or else the IP address from which this host reaches the members, with BIND's port or any."""
    given, members = conf.given_settings(), list(settings.members.values())
    if "ADDRESS" in given and given["ADDRESS"] not in members:  # the voters may share their settings with this host
        return str(given["ADDRESS"])
    host, port = bind or (settings.bind if "BIND" in given else ("", 0))
    if host in ("", "0.0.0.0", "::"):
        host = _wait_for_route(members)
    scheme = parse_address(members[0])[0]
    if ":" in host:
        return f"{scheme}://[{host}]:{port or _free_port(host, socket.AF_INET6)}"
    return f"{scheme}://{host}:{port or _free_port(host, socket.AF_INET)}"


def _wait_for_route(members: list[str]) -> str:
    deadline = clock.monotonic() + ROUTE_TIMEOUT
    while True:
        try:
            return _source_address(members)
        except TransportError:
            if clock.monotonic() >= deadline:
                raise
        clock.sleep(0.5)


def _source_address(members: Iterable[str]) -> str:
    """Return the IP address that a connection to one of the members would come from. Raises TransportError."""
    errors = []
    for address in members:
        _, host, port = parse_address(address)
        try:
            family, kind, _, _, target = min(socket.getaddrinfo(host, port, type=socket.SOCK_DGRAM))  # IPv4 first
            with socket.socket(family, kind) as probe:
                probe.connect(target)  # this sends nothing
                return str(probe.getsockname()[0])
        except OSError as error:
            errors.append(f"{address}: {error}")
    raise TransportError(
        f"this host has found no route to a member within {ROUTE_TIMEOUT:g} s ({'; '.join(errors)}). "
        "Start the voters, or correct RAFTLOG['MEMBERS']"
    )


def _free_port(host: str, family: socket.AddressFamily) -> int:
    with socket.create_server((host, 0), family=family) as listener:
        return int(listener.getsockname()[1])
