"""Reads what this host's latest web process has loaded, and compares its settings with the node's.

Suppose that you change TAX in the services' environment, and restart only the web server. The node cannot get the new
value, so the status must say that. But two kinds of difference are harmless:

- *Accepted*: the web server has always had a value of its own. A difference that exists when an operator starts the
  node, or with the first web process of all, counts as intended. A release may change both values together.
- *Volatile*: each process has its own value, such as the time of its start. A trial start shows that, because it has
  the node's environment, and agrees with neither side.
"""

import os
from contextlib import suppress
from pathlib import Path
from typing import Final

from raftlog.client.loaded_release import LoadedRelease, decode_release, own_release
from raftlog.node.releases.launch import Launch
from raftlog.raft.log.markers import WEB_RELEASE

DIRECTORY: Final = "directory"  # is compared like a setting, whose names are in upper case
_UNSET: Final = ""


class WebProcesses:
    """Tracks the release that this host's latest web process has loaded.

    Only the release thread uses this, after the node has started.
    """

    def __init__(self, data_dir: Path, launch: Launch) -> None:
        self._path = data_dir / WEB_RELEASE
        self._known = launch.handover  # the harmless differences, which outlive a restart for a release
        self._status: tuple[int, int] | None = None  # the marker's size and modification time
        self.latest = LoadedRelease()  # at time 0 until a web process has reported
        with suppress(OSError):
            self._path.touch(mode=0o600)
            os.chown(self._path, -1, data_dir.stat().st_gid)
        with suppress(OSError):
            self._path.chmod(0o660)  # for a web server that shares the data directory through its group
        if self.poll() and not launch.is_restart:
            self._known.accepted = self._all_differences(own_release())

    def poll(self) -> bool:
        """Return whether another web process has reported. Costs one os.stat() otherwise."""
        try:
            found = self._path.stat()
            if (status := (found.st_size, found.st_mtime_ns)) == self._status:
                return False
            release = decode_release(self._path.read_bytes())
        except OSError:
            return False
        if release is None:
            return False
        self._status, self.latest = status, release
        return True

    def differences(self, other: LoadedRelease) -> set[str]:
        """Return the names of the settings in which the latest web process differs from `other`, unless harmless."""
        accepted = self._known.accepted or {}
        different = {name for name, value in self._all_differences(other).items() if accepted.get(name) != value}
        return different - self._known.volatile

    def compare_with_node(self) -> set[str]:
        """Return differences() for this node. Call this only if both have loaded the same files."""
        if self.latest.settings is not None:
            known, own = self._known, _values_of(own_release())
            found = self._all_differences(own_release())
            if known.accepted is None:
                known.accepted = {name: value for name, value in found.items() if name != DIRECTORY}
            changed_too = {name for name in known.accepted if known.accepted_beside.get(name) != own.get(name, _UNSET)}
            known.accepted = {
                name: value
                for name, value in found.items()
                if known.accepted.get(name) == value or name in changed_too - {DIRECTORY}
            }
            known.accepted_beside = {name: own.get(name, _UNSET) for name in known.accepted}
        return self.differences(own_release())

    def note_trial(self, trial: LoadedRelease) -> None:
        """Learn which settings are volatile from a trial start with the same files as the node and the web process."""
        own, tried = _values_of(own_release()), _values_of(trial)
        unexplained = self.differences(trial) & self.differences(own_release())
        self._known.volatile |= {name for name in unexplained - {DIRECTORY} if tried.get(name) != own.get(name)}

    def _all_differences(self, other: LoadedRelease) -> dict[str, str]:
        """Return the web process's value of each setting in which it differs."""
        if not self.latest.loaded_at:
            return {}
        web, others = _values_of(self.latest), _values_of(other)
        has_settings = self.latest.settings is not None and other.settings is not None
        names = web.keys() | others.keys() if has_settings else {DIRECTORY}
        return {name: web.get(name, _UNSET) for name in names if web.get(name) != others.get(name)}


def _values_of(release: LoadedRelease) -> dict[str, str]:
    return {DIRECTORY: release.directory} | (release.settings or {})
