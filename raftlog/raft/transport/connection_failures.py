"""Why a node could not be asked. Decisions read a failure's cause, and only people read its text."""

import errno
import socket
import ssl
from enum import StrEnum
from typing import Final

from msgspec import Struct

from raftlog.exceptions.proposals import NodeUnavailable
from raftlog.exceptions.transport import HandshakeRefused, TlsFailed
from raftlog.raft.transport import close_codes
from raftlog.raft.transport.client import NodeSilent


class FailureCause(StrEnum):
    """Why a connection failed. The values are sent between nodes."""

    REFUSED = "refused"  # the host responds, but nothing listens on the port
    NO_ROUTE = "no_route"  # the host does not respond, or its name does not resolve
    HANGS = "hangs"
    WRONG_SECRET = "wrong_secret"
    WRONG_NAME = "wrong_name"  # of the cluster
    WRONG_NODE = "wrong_node"
    WRONG_CERTIFICATE = "wrong_certificate"
    UNKNOWN = "unknown"


class ConnectionFailure(Struct, frozen=True):
    """A failure to reach a node. `cause` is a FailureCause, or one that only a newer node knows."""

    cause: str
    text: str

    @property
    def may_be_gone(self) -> bool:
        """Whether no process has accepted the connection. After any other failure, the node may be running."""
        return self.cause in (FailureCause.REFUSED, FailureCause.NO_ROUTE)


_BY_CLOSE_CODE: Final = {
    close_codes.WRONG_SECRET: FailureCause.WRONG_SECRET,
    close_codes.WRONG_CLUSTER: FailureCause.WRONG_NAME,
    close_codes.TIMEOUT: FailureCause.HANGS,
}
# A local route or firewall rule causes the last three.
_NO_ROUTE: Final = (errno.EHOSTUNREACH, errno.ENETUNREACH, errno.EHOSTDOWN, errno.EINVAL, errno.EPERM, errno.EACCES)


def failure_of(error: BaseException) -> ConnectionFailure:
    """Describe an exception of NodeClient, without the beginning that only says that connecting has failed."""
    if isinstance(error, NodeUnavailable) and error.__cause__ is not None:
        error = error.__cause__
    text = error.reason if isinstance(error, HandshakeRefused) else str(error)
    return ConnectionFailure(_cause_of(error), text or type(error).__name__)


def _cause_of(error: BaseException) -> FailureCause:
    if isinstance(error, HandshakeRefused):
        return _BY_CLOSE_CODE.get(error.code, FailureCause.UNKNOWN)
    if isinstance(error, NodeSilent):
        return FailureCause.HANGS
    if isinstance(error, TlsFailed | ssl.SSLError):
        return FailureCause.WRONG_CERTIFICATE
    if isinstance(error, ConnectionRefusedError):
        return FailureCause.REFUSED
    if isinstance(error, TimeoutError | socket.gaierror) or (isinstance(error, OSError) and error.errno in _NO_ROUTE):
        return FailureCause.NO_ROUTE
    return FailureCause.UNKNOWN
