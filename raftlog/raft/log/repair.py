"""Repair a damaged data directory by cutting off the lost entries, which the node then fetches from its peers.

plan_repair() reads everything and reports what would be done, without changing anything. execute_plan() then carries
out the plan.

The approach follows "Protocol-Aware Recovery for Consensus-Based Storage" (FAST '18). The node may have acknowledged
the entries that it lost, and so must not continue as if it had never had them. The repair therefore starts by durably
writing a `recovery_id` to the hard state. While that ID is set, the node neither votes nor counts towards a quorum,
until it has caught up (raft/consensus/recovery.py).

A crash between any two steps leaves a directory that is either repaired, or rejected at startup and repairable again:

1. Create the directory `damaged-…`.
2. Copy the hard state there and replace it with one that has the `recovery_id`. If the hard state is damaged, the term
   and vote come from the newest intact slot, but the term is never lower than the log's.
3. Move the segments after the first damage aside, newest first.
4. Copy the damaged segment aside and replace it with one that has only the records before the damage. If nothing is
   left after the log's base, the log starts empty there.

The log is cut before the first damaged entry. Readable records after the damage may have followed a truncation, which
discarded the entries from their first index on, so the log is also cut before each of those indices. Nothing is
deleted: everything that is cut off is kept in `damaged-…`.
"""

from contextlib import closing
from dataclasses import dataclass, field
from typing import Final

import msgspec

from raftlog.exceptions.storage import LogDamaged
from raftlog.raft.consensus.configuration import Configuration, decode_configuration
from raftlog.raft.consensus.state import HardState
from raftlog.raft.log.data_directory import HARD_STATE, METADATA, parse_segment_name, segment_name, segments_in
from raftlog.raft.log.filesystem import SECTOR_BYTES, File, FileSystem
from raftlog.raft.log.hard_state import HARD_STATE_SLOTS, open_hard_state
from raftlog.raft.log.log_base import BaseRecord, open_base
from raftlog.raft.log.record import TRUNCATION, Draft, frame
from raftlog.raft.log.recovery import load_log
from raftlog.raft.log.segment import create_segment, publish_segment
from raftlog.raft.log.segmented_log import SEGMENT_BYTES, segment_sectors
from raftlog.raft.log.verify import Finding, RecordSeen, check_directory, check_segment

_COPY_BYTES: Final = 1 << 20
_SPARE_SECTORS: Final = 16

REPLACE: Final = (
    "The remaining data cannot be repaired. Start this node with an empty DATA_DIR and an empty database, then run "
    "`manage.py raft replace` for it on any host"
)


@dataclass(slots=True)
class RepairPlan:
    """The damage found in a directory and the steps that would repair it. Filled in by plan_repair()."""

    directory: str
    findings: list[Finding] = field(default_factory=list)
    # Why the directory cannot be repaired, and what to do instead; "" if a repair is possible.
    impossible: str = ""
    # The first entry that is cut off (0: none), and the last entry, with its term, that any readable record names.
    cut_from: int = 0
    promised_index: int = 0
    promised_term: int = 0
    # The newest configuration in any readable record.
    configuration: Configuration = field(default_factory=Configuration)
    # The new hard state, or None if the old one is intact.
    hard_state: HardState | None = None
    # Names of segments that are moved aside, and of the one that is replaced by its first `keep_sectors` sectors.
    moved: list[str] = field(default_factory=list)
    replaced: str = ""
    keep_sectors: int = 0
    # If nonzero, no entries are left, and the log restarts after its base in a segment with this sequence number.
    restarts: int = 0
    # Whether the replaced segment ends with a truncation that discards its entries from `cut_from` on.
    truncates: bool = False

    @property
    def is_needed(self) -> bool:
        return bool(self.findings)


def plan_repair(filesystem: FileSystem, directory: str) -> RepairPlan:
    """Read everything and plan a repair. The caller must hold the directory's lock. Raises OSError."""
    plan = RepairPlan(directory)
    plan.findings = [seen for seen in check_directory(filesystem, directory) if isinstance(seen, Finding)]
    damaged = {finding.path for finding in plan.findings}
    if f"{directory}/{METADATA}" in damaged:
        plan.impossible = f"The {METADATA} file, which identifies the directory's owner, is lost. {REPLACE}"
        return plan
    names = segments_in(filesystem, directory)
    try:
        record = open_base(filesystem, directory, writable=False).value
    except LogDamaged as error:
        plan.impossible = f"{error.path}: {error.what}. {REPLACE}"
        return plan
    plan.configuration = record.base.configuration
    _plan_log(filesystem, plan, names, record)
    if f"{directory}/{HARD_STATE}" in damaged:
        plan.hard_state = _best_hard_state(filesystem, directory, max(plan.promised_term, record.base.term))
    if plan.is_needed and not (plan.cut_from or plan.moved) and plan.hard_state is None:
        plan.impossible = f"The files are inconsistent with each other. {REPLACE}"
    return plan


def _plan_log(filesystem: FileSystem, plan: RepairPlan, names: list[tuple[int, int]], record: BaseRecord) -> None:
    """Find the entry before which the log is to be cut."""
    needed = [name for name in names if name[0] >= record.oldest]
    unneeded = [segment_name(*name) for name in names if name[0] < record.oldest]
    damaged = {finding.path for finding in plan.findings}
    if any(f"{plan.directory}/{name}" in damaged for name in unneeded):
        plan.moved += unneeded
    if not needed or needed[0][0] != record.oldest:
        plan.cut_from = record.base.index + 1  # the beginning is missing
    _plan_cut(filesystem, plan, needed, record.base.index)
    is_lost = bool(plan.findings) and not needed
    if is_lost or (plan.cut_from and (plan.cut_from <= record.base.index or not plan.replaced)):
        plan.moved = [segment_name(*name) for name in names]  # one that stayed would leave a gap before the new one
        plan.replaced, plan.truncates = "", False
        plan.cut_from = record.base.index + 1
        plan.restarts = max([record.oldest, *(sequence + 1 for sequence, _ in names)])


def _plan_cut(filesystem: FileSystem, plan: RepairPlan, needed: list[tuple[int, int]], last_index: int) -> None:
    """Scan the segments in order. `last_index` starts at the base and tracks the last entry before the damage."""
    before = "", 0  # the last segment before the damage, and that segment's sectors in use
    for number, (sequence, first_index) in enumerate(needed):
        name = segment_name(sequence, first_index)
        is_newest = number == len(needed) - 1
        seen = list(check_segment(filesystem, f"{plan.directory}/{name}", sequence, first_index, is_newest=is_newest))
        records = [each for each in seen if isinstance(each, RecordSeen)]
        bad = [each for each in seen if isinstance(each, Finding)]
        for record in records:
            plan.promised_index = max(plan.promised_index, record.header.last_index)
            plan.promised_term = max(plan.promised_term, record.last_term)
            if record.configuration:
                plan.configuration = decode_configuration(record.configuration)
        begins = [record.header.first_index for record in records]
        if not plan.cut_from and sequence != needed[0][0] + number:  # one is missing: the one before becomes the newest
            plan.replaced, plan.keep_sectors = before
            plan.cut_from = last_index + 1
        if plan.cut_from:
            plan.moved.append(name)
            plan.cut_from = min([plan.cut_from, first_index, *begins])
            continue
        kept = records[: _count_before(records, bad)]
        last_index = kept[-1].header.last_index if kept else first_index - 1
        before = name, 1 + sum(record.header.sectors for record in kept)
        if bad:
            plan.replaced, plan.keep_sectors = before
            plan.cut_from = min([last_index + 1, *begins[len(kept) :]])
    plan.truncates = 0 < plan.cut_from <= last_index


def _count_before(records: list[RecordSeen], bad: list[Finding]) -> int:
    """Return the number of records before the first damage. Damage of the first sector costs none of them."""
    first_bad = min((finding.offset for finding in bad if finding.offset), default=1 << 62)
    return sum(record.header.position * SECTOR_BYTES < first_bad for record in records)


def _best_hard_state(filesystem: FileSystem, directory: str, log_term: int) -> HardState:
    """Return the newest intact slot, with a term no lower than the log's."""
    path = f"{directory}/{HARD_STATE}"
    slots = []
    if filesystem.exists(path):
        with closing(filesystem.open(path)) as file:
            slots = [slot for slot in HARD_STATE_SLOTS.decode_both(file) if slot is not None]
    newest = max(slots, key=lambda slot: slot[0])[1] if slots else HardState()
    return newest if newest.current_term >= log_term else HardState(log_term, "")


def execute_plan(filesystem: FileSystem, plan: RepairPlan, *, recovery_id: int, aside: str) -> None:
    """Execute a repair plan. The caller must hold the directory's lock.

    Args:
        recovery_id: A random nonzero number.
        aside: The name of the subdirectory for quarantined files.

    Raises:
        ValueError: The repair is unnecessary or impossible.
        LogDamaged: There is more damage than the plan covers. Plan again.
        OSError: Plan and execute again.
    """
    if plan.impossible or not plan.is_needed:
        raise ValueError(plan.impossible or f"nothing is wrong with {plan.directory}")
    directory = plan.directory
    filesystem.make_directory(f"{directory}/{aside}")
    filesystem.sync_directory(directory)
    if (hard_state := plan.hard_state) is None:
        with closing(open_hard_state(filesystem, directory)) as store:
            hard_state = store.load()
    if filesystem.exists(f"{directory}/{HARD_STATE}"):
        _copy_aside(filesystem, directory, aside, HARD_STATE)
    HARD_STATE_SLOTS.create(filesystem, directory, msgspec.structs.replace(hard_state, recovery_id=recovery_id))
    for name in reversed(plan.moved):
        filesystem.rename(f"{directory}/{name}", f"{directory}/{aside}/{name}")
        filesystem.sync_directory(f"{directory}/{aside}")
        filesystem.sync_directory(directory)
    if plan.replaced:
        _replace_segment(filesystem, plan, aside)
    if plan.restarts:
        _restart(filesystem, directory, plan.restarts)
    load_log(filesystem, directory, writable=False).open_segment.file.close()


def _replace_segment(filesystem: FileSystem, plan: RepairPlan, aside: str) -> None:
    """Replace the damaged segment with one of the same name that has only the records before the damage.

    If they extend beyond the cut, a truncation record is added.
    """
    directory = plan.directory
    parsed = parse_segment_name(plan.replaced)
    assert parsed is not None
    sequence, first_index = parsed
    oldest = open_base(filesystem, directory, writable=False).value.oldest
    _copy_aside(filesystem, directory, aside, plan.replaced)
    with closing(filesystem.open(f"{directory}/{plan.replaced}")) as source:
        sectors = max(source.size() // SECTOR_BYTES, plan.keep_sectors + _SPARE_SECTORS)
        sectors += -sectors % 8  # whole pages of 4 KiB
        with closing(create_segment(filesystem, directory, sequence, first_index, oldest, sectors)) as file:
            _copy(source, file, SECTOR_BYTES, plan.keep_sectors * SECTOR_BYTES)
            if plan.truncates:
                mark = frame(Draft(TRUNCATION, plan.cut_from), sequence, plan.keep_sectors, synced=1)
                file.pwrite(mark, plan.keep_sectors * SECTOR_BYTES)
            file.sync()
    publish_segment(filesystem, directory, sequence, first_index)


def _restart(filesystem: FileSystem, directory: str, sequence: int) -> None:
    with closing(open_base(filesystem, directory, writable=True)) as base:
        record = base.value
        base.save(BaseRecord(record.base, sequence))
    first_index = record.base.index + 1
    create_segment(
        filesystem, directory, sequence, first_index, sequence, segment_sectors(filesystem, directory, SEGMENT_BYTES)
    ).close()
    publish_segment(filesystem, directory, sequence, first_index)


def _copy_aside(filesystem: FileSystem, directory: str, aside: str, name: str) -> None:
    with closing(filesystem.open(f"{directory}/{name}")) as source:
        copy = f"{directory}/{aside}/{name}"
        if filesystem.exists(copy):
            filesystem.remove(copy)  # left by an interrupted repair
        with closing(filesystem.create(copy, source.size())) as target:
            _copy(source, target, 0, source.size())
            target.sync()
    filesystem.sync_directory(f"{directory}/{aside}")


def _copy(source: File, target: File, start: int, stop: int) -> None:
    for offset in range(start, stop, _COPY_BYTES):
        target.pwrite(source.pread(min(_COPY_BYTES, stop - offset), offset), offset)
