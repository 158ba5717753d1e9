"""Internal: the errors of connections to a node."""

from raftlog.exceptions.base import RaftlogError


class TransportError(RaftlogError):
    """Base class of transport errors."""


class HandshakeRefused(TransportError):
    """The peer refused the connection. `code` and `reason` are the WebSocket close code and reason."""

    def __init__(self, code: int, reason: str) -> None:
        self.code = code
        self.reason = reason
        super().__init__(code, reason)

    def __str__(self) -> str:
        return f"{self.reason} (close code {self.code})"


class TlsFailed(TransportError):
    """This host's TLS files are unusable, or the other side has ended the TLS handshake."""


class AddressInUse(TransportError):
    """Another program is listening on this node's address."""


class FrameRefused(TransportError):
    """A frame was too large, failed authentication or could not be decoded.

    `code` is the WebSocket close code to report to the sender."""

    def __init__(self, message: str, code: int = 4400) -> None:
        self.code = code
        super().__init__(message)


class RequestFailed(RaftlogError):
    """The node could not answer the request `name`. `error` is the class name of the node's exception."""

    def __init__(self, name: str, error: str, text: str) -> None:
        self.error, self.text = error, text
        super().__init__(name, error, text)

    def __str__(self) -> str:
        return f"the node could not answer {self.args[0]!r}: {self.error}: {self.text}"
