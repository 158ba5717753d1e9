"""etcd with its default settings, through gRPC as its own clients use it."""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final, NamedTuple

from benchmarks.load import TIMEOUT
from benchmarks.processes import Processes
from benchmarks.systems import Put, addresses
from benchmarks.systems.json_http import call_once

OUTSTANDING: Final = 1000  # puts in a pipeline; more made it slower


class EtcdTarget(NamedTuple):
    address: str

    def _method(self) -> Any:
        """Each call opens a channel, so that the clients of one process do not share an HTTP/2 connection."""
        import grpc

        channel = grpc.insecure_channel(self.address, options=[("grpc.use_local_subchannel_pool", 1)])
        return channel, channel.unary_unary("/etcdserverpb.KV/Put")

    def connect(self) -> Put:
        opened = self._method()  # the channel must outlive this call
        return lambda key, value: opened[1](put_request(key, value), timeout=TIMEOUT)

    def pipeline(self, seconds: float, size: int) -> int:
        free, errors = threading.Semaphore(OUTSTANDING), []

        def on_answer(call: Any) -> None:
            errors.append(call.exception())
            free.release()

        channel, put = self._method()
        end, count = time.monotonic() + seconds, 0
        with channel:
            while time.monotonic() < end:
                free.acquire()
                request = put_request(f"key-{count % OUTSTANDING}", b"x" * size)
                put.future(request, timeout=TIMEOUT).add_done_callback(on_answer)
                count += 1
            for _ in range(OUTSTANDING):
                free.acquire()
        for error in filter(None, errors):
            raise error
        return count


def put_request(key: str, value: bytes) -> bytes:
    """Encode an etcdserverpb.PutRequest. Each field must be shorter than 128 bytes, so that its length is one byte."""
    assert max(len(key), len(value)) < 128
    return bytes([0x0A, len(key)]) + key.encode() + bytes([0x12, len(value)]) + value


@contextmanager
def start(directory: Path) -> Iterator[EtcdTarget]:
    clients, peers = addresses()

    def leader() -> str | None:
        statuses = {address: call_once(address, "/v3/maintenance/status", {}) for address in clients.values()}
        return next((at for at, each in statuses.items() if each.get("leader") == each["header"]["member_id"]), None)

    with Processes(directory) as processes:
        for name in clients:
            options = {
                "name": name,
                "data-dir": directory / name,
                "listen-client-urls": f"http://{clients[name]}",
                "advertise-client-urls": f"http://{clients[name]}",
                "listen-peer-urls": f"http://{peers[name]}",
                "initial-advertise-peer-urls": f"http://{peers[name]}",
                "initial-cluster": ",".join(f"{each}=http://{address}" for each, address in peers.items()),
                "logger": "zap",
                "log-level": "warn",
            }
            processes.start(name, ["etcd", *(f"--{key}={value}" for key, value in options.items())])
        yield EtcdTarget(processes.wait_until(leader, "etcd has a leader"))
