"""The name and address that `raft run --temporary` has chosen, which replace NODE_ID and ADDRESS on its host.

They are in a file of the data directory rather than in the environment, so that a process which `raft run` has not
started, such as a shell in the same container, finds them too.
"""

import os
from pathlib import Path
from typing import Final

import msgspec

FILE_NAME: Final = "temporary_learner"


class TemporaryIdentity(msgspec.Struct, frozen=True):
    node_id: str
    address: str


def read_identity(data_dir: Path) -> TemporaryIdentity | None:
    """Return the identity, or None if the directory has none. Raises OSError, msgspec.DecodeError."""
    path = data_dir / FILE_NAME
    if not os.path.exists(path):  # unlike Path.exists(), this does not raise for another user's directory
        return None
    return msgspec.json.decode(path.read_bytes(), type=TemporaryIdentity)
