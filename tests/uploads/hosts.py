"""Hosts with only a FileMachine, and a log that applies each entry to all of them at once."""

import io
import itertools
from pathlib import Path

from raftlog.apply.batch import Entry
from raftlog.raft.consensus.entries import FILE, client_payload
from raftlog.raft.server.ports import Proposer
from raftlog.uploads.change import FileChange, encode_change
from raftlog.uploads.media import Media
from raftlog.uploads.snapshot import FilesSection, pack_files, unpack_files
from raftlog.uploads.state_machine import FileMachine

NOW = 1_800_000_000_000_000


def tree(root):
    """Name -> contents, or None for a directory."""
    return {str(path.relative_to(root)): None if path.is_dir() else path.read_bytes() for path in Path(root).rglob("*")}


def copy(source, index, target):
    path = target.data_dir / "snapshot"
    with path.open("wb") as file:
        file.write(b"the database")
        offset = file.seek(0, io.SEEK_END)
        pack_files(source.media, index, file)
        section = FilesSection(index, offset, file.tell() - offset)
    target.close()
    unpack_files(target.media, path, section, had_files=target.exists)


class Host(FileMachine):
    def __init__(self, directory):
        self.data_dir, self.root, self.notes = directory / "data", directory / "media", []
        self.data_dir.mkdir(parents=True, exist_ok=True)
        super().__init__(Media(self.data_dir, self.root, self.notes.append))

    def __del__(self):
        self.close()


class Log(Proposer):
    def __init__(self, *hosts):
        self.hosts, self.entries, self.time = list(hosts), [], NOW
        self.before_entry = self.before_read = lambda: None
        self._sequences = itertools.count(1)

    def entry(self, action, name=b"", **fields):
        sequence = next(self._sequences)
        payload = client_payload(FILE, bytes(16), sequence, sequence, encode_change(FileChange(action, name, **fields)))
        return self.add(payload)

    def add(self, payload):
        self.entries.append(Entry(len(self.entries) + 1, 1, self.time, payload))
        return self.entries[-1]

    def apply(self, entry):
        first, *others = (host.apply(entry) for host in self.hosts)
        assert all(other == first for other in others)
        return first

    def do(self, action, name=b"", **fields):
        return self.apply(self.entry(action, name, **fields)).result.decode()

    def propose(self, payloads, timeout, done):
        self.before_entry()
        done([self.apply(self.add(payload)) for payload in payloads])

    def read_lease(self):
        return None

    def read(self, timeout, done, accepts_lease=False):
        self.before_read()
        done(len(self.entries) + 1, "")
