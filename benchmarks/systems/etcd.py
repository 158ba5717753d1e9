"""etcd with its default settings, through gRPC."""

import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Final, NamedTuple

from benchmarks.processes import Processes
from benchmarks.systems import Put, addresses
from benchmarks.systems.grpc import GrpcClient
from benchmarks.systems.json_http import call_once

METHOD: Final = "/etcdserverpb.KV/Put"
OUTSTANDING: Final = 400  # puts in a pipeline. Their messages fit into the initial flow control window of HTTP/2


class EtcdTarget(NamedTuple):
    address: str

    def connect(self) -> Put:
        client = GrpcClient(self.address, METHOD)

        def put(key: str, value: bytes) -> None:
            client.send([put_request(key, value)])
            client.receive()

        return put

    def pipeline(self, seconds: float, size: int) -> int:
        end, sent, answered = time.monotonic() + seconds, 0, 0
        with closing(GrpcClient(self.address, METHOD)) as client:
            while time.monotonic() < end:
                numbers = range(sent, sent := answered + OUTSTANDING)
                client.send(put_request(f"key-{number % OUTSTANDING}", b"x" * size) for number in numbers)
                answered += client.receive()
            while answered < sent:
                answered += client.receive()
        return answered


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
