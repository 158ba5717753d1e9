"""What the tests of a worker's process share."""

from raftlog.commands.values import codec
from raftlog.node.worker import memory
from raftlog.raft.consensus.entries import COMMAND, client_payload
from raftlog.raft.server.commands.calls import Call

MIB = 1 << 20
CALL = Call(client_payload(COMMAND, b"s" * 16, 1, 0, codec.encode_command("shop.statement", {})))


def full_container(directory, anonymous):
    """It has 100 MiB, and the page cache takes what the processes leave."""
    (directory / "memory.max").write_text(str(100 * MIB))
    (directory / "memory.stat").write_text(f"anon {anonymous * MIB}\nfile {(100 - anonymous) * MIB}\n")
    return memory.MemoryLimit(100 * MIB, directory / "memory.max", "anon")
