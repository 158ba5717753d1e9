"""A TCP proxy that cuts large uploads off, so that a test can kill a node in the middle of one."""

import contextlib
import select
import socket
import socketserver
import threading

LIMIT_BYTES = 1 << 20


class UploadProxy(socketserver.ThreadingTCPServer):
    """While `is_stalling` is set, a connection stalls for good once its client has sent another LIMIT_BYTES."""

    daemon_threads = True

    def __init__(self, server_port):
        super().__init__(("127.0.0.1", 0), socketserver.BaseRequestHandler)
        self.port = self.server_address[1]
        self.is_stalling = False
        self.stalled = []  # the clients' addresses
        self._server_port = server_port

    def __enter__(self):
        threading.Thread(target=self.serve_forever, daemon=True).start()
        return self

    def __exit__(self, *exception):
        self.shutdown()
        self.server_close()

    def finish_request(self, client, address):
        with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", self._server_port)) as server:
            destinations = {client: server, server: client}
            sent = 0
            while True:
                source = select.select([client, server], [], [])[0][0]
                block = source.recv(1 << 16)
                if not block:
                    return
                if source is client and self.is_stalling:
                    sent += len(block)
                if sent > LIMIT_BYTES:
                    break
                destinations[source].sendall(block)
            self.stalled.append(address)
            while client.recv(1 << 16):
                pass
