"""Saves acknowledged writes that a majority has rejected, as JSON files in the data directory, and reports them.

operations/divergence/lost_writes.py finds them. `raft status` warns about each file until an operator removes it.
"""

import json
import logging
from typing import Any, Final

from raftlog.conf import Settings
from raftlog.operations.inspection.entries import ALL_VALUES, describe_entry, plain
from raftlog.operations.inspection.read_log import columns_of
from raftlog.raft.log.access import create_private
from raftlog.raft.server.component import Component
from raftlog.raft.server.problems import Problem, WarningCode
from raftlog.raft.server.server import RaftServer
from raftlog.snapshots.file import rename_durably
from raftlog.utils.log_fields import log_fields

logger = logging.getLogger("raftlog.divergence")

DIRECTORY: Final = "lost-writes"
ADVICE: Final = "Fix the cause, repeat the writes that you still need, and remove the file"
# The file is not encrypted, and so has only a call's name, actor and rows (rule: encrypted calls).
_ENCRYPTED_PARTS: Final = ("arguments", "idempotency_key", "idempotency_scope", "result", "message", "traceback")


class LostWrites(Component):
    """Saves the writes that a majority has rejected, and reports their files.

    It has no thread, and any thread may call its methods.
    """

    def __init__(self, settings: Settings, service: RaftServer) -> None:
        super().__init__(settings.node_id, service.died)
        self._directory = settings.data_dir / DIRECTORY
        self._alias = settings.database
        self._read_entry = service.read_entry

    def save(self, indexes: list[int], reason: str) -> None:
        """Write the entries with these indexes to a file, together with the reason, and log that. Raises OSError."""
        path = self._directory / f"{indexes[0]}-{indexes[-1]}.json"
        logger.critical(
            "%s: acknowledged writes may be lost: %s. They are being saved in %s. %s",
            self._node_id,
            reason,
            path,
            ADVICE,
            extra=log_fields("writes_lost", node=self._node_id, index=indexes[0], about=str(path), reason=reason),
        )
        with columns_of(self._alias) as columns:
            payloads = {index: self._read_entry(index) for index in indexes}
            entries = [
                item
                for index, payload in payloads.items()
                for item in (describe_entry(index, payload, columns, ALL_VALUES) if payload else [{"index": index}])
            ]
        entries = [{name: part for name, part in entry.items() if name not in _ENCRYPTED_PARTS} for entry in entries]
        self._directory.mkdir(mode=0o700, exist_ok=True)
        partial = path.with_suffix(".part")
        create_private(partial)
        partial.write_text(json.dumps(plain({"reason": reason, "entries": entries}), indent=2))
        rename_durably(partial, path)

    def status(self) -> dict[str, Any]:
        files = sorted(self._directory.glob("*.json"))
        if not files:
            return {}
        more = f" and {len(files) - 1} more files" if len(files) > 1 else ""
        text = f"acknowledged writes may be lost: see {files[0]}{more}. {ADVICE}"
        return {"warnings": [Problem(WarningCode.FAILED_ENTRY, text)]}
