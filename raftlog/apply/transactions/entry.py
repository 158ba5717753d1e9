"""The interface through which BaseApplier applies one transaction or schema change on either database."""

from abc import ABC, abstractmethod
from typing import Any

from raftlog.apply.metadata.changes import Group
from raftlog.apply.transactions.results import ApplyResult, Unexplained


class BaseEntry(ABC):
    """One entry while it is applied. After run(), the applier calls finish() and other_result(), or unexplained()."""

    # Whether run() has found that the log allows the entry. Before then, the entry has changed no rows.
    is_certified: bool

    @abstractmethod
    def run(self) -> ApplyResult:
        """Certify the entry and apply its steps. Raises Refused, InvalidEntry, RetryBatch, or the driver's errors."""

    @abstractmethod
    def finish(self) -> tuple[bytes, list[Group]]:
        """Finish the entry's versions, and return its checksum differences and its changes for the feed.

        The differences come from running_hash.encode_differences().
        """

    @abstractmethod
    def other_result(self) -> Unexplained | None:
        """Describe the rows or definitions that could not be made equal to the ones of the origin, if there are any."""

    @abstractmethod
    def unexplained(self, reason: str, row: tuple[str, tuple[Any, ...]] | None) -> Unexplained | None:
        """Describe why run() was refused, unless an earlier entry explains the refusal. `row` is that of Refused."""
