"""raftlog's WebSocket client and a server of the websockets library, connected without a socket."""

from websockets.frames import Frame, Opcode
from websockets.server import ServerProtocol

from raftlog.raft.transport.websocket import WebSocketClient


def connected() -> tuple[WebSocketClient, ServerProtocol]:
    client, server = WebSocketClient("ws://host/", None), ServerProtocol()
    server.receive_data(client.encode())
    server.send_response(server.accept(server.events_received()[0]))  # type: ignore[arg-type]
    client.decode(b"".join(server.data_to_send()))
    return client, server


def frame(opcode: Opcode, data: bytes = b"", *, fin: bool = True) -> bytes:
    return Frame(opcode, data, fin).serialize(mask=False)
