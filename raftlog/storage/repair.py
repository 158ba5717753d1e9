"""Repair of a damaged folder: the lost part is cut off and noted, so that the node may fetch it again from the others.

    plan_repair(): reads everything and says what would be done; changes nothing
    carry_out(): does it

After "Protocol-Aware Recovery for Consensus-Based Storage" (FAST '18). The node may have acknowledged entries that it
lost, so it must not go on as if it had never had them. So the hard state first gets a `recovery_id`, durably. A node
with such a folder neither votes nor counts until it has everything again (consensus/recovery.py).

A crash between two of these steps leaves a folder that is refused and can be repaired again, or one that is repaired:

1. Make the folder `damaged-…`.
2. Copy the hard state there, and replace it by one with the `recovery_id`. If it is damaged, the newest whole slot
   gives term and vote, but no term below the log's.
3. Move segments after the first damage aside, the newest first.
4. Copy the damaged segment aside, and replace it by one with its records before the damage. If nothing is left after
   the log's base, the log begins anew there.

The log is cut before the first damaged entry. Readable records behind the damage may be from after a truncation, which
made the entries from their first index on void. So the log is also cut before each of these indices. Nothing is
deleted: the rest stands in the folder `damaged-…` beside the log.
"""

from __future__ import annotations

from contextlib import closing
from dataclasses import dataclass, field
from typing import Final

import msgspec

from raftlog.consensus.configuration import Configuration, decode_configuration
from raftlog.consensus.state import HardState
from raftlog.exceptions import LogDamaged
from raftlog.storage.data_directory import HARD_STATE, METADATA, parse_segment_name, segment_name, segments_in
from raftlog.storage.filesystem import SECTOR_BYTES, File, FileSystem
from raftlog.storage.hard_state import HARD_STATE_SLOTS, open_hard_state
from raftlog.storage.log_base import BaseRecord, open_base
from raftlog.storage.record import TRUNCATION, Draft, frame
from raftlog.storage.recovery import load_log
from raftlog.storage.segment import create_segment, publish_segment
from raftlog.storage.segmented_log import SEGMENT_BYTES
from raftlog.storage.verify import Finding, RecordSeen, check_directory, check_segment

_COPY_BYTES: Final = 1 << 20
_SPARE_SECTORS: Final = 16

REPLACE: Final = (
    "What is left cannot be repaired. Start this node with an empty DATA_DIR and an empty database, and then, on any "
    'host, `manage.py raft replace` it ("Change the members" in docs/operations.md)'
)


@dataclass(slots=True)
class RepairPlan:
    """The damage of a folder, and the steps by which carry_out() would repair it. Only plan_repair() fills it."""

    directory: str
    findings: list[Finding] = field(default_factory=list)
    # Why it cannot be repaired, and what to do instead; "" if it can.
    impossible: str = ""
    # The first entry that is cut off (0: none), and the last entry, with its term, that any readable record names.
    cut_from: int = 0
    promised_index: int = 0
    promised_term: int = 0
    # The newest members that any readable record names.
    configuration: Configuration = field(default_factory=Configuration)
    # The new hard state; None if the old one is whole.
    hard_state: HardState | None = None
    # Names of segments that are moved aside, and of the one that is replaced by its first `keep_sectors` sectors.
    moved: list[str] = field(default_factory=list)
    replaced: str = ""
    keep_sectors: int = 0
    # Not 0: no entry of the log is left, so it begins anew after its base, in a segment of this sequence.
    restarts: int = 0
    # The replaced segment ends in a truncation: its entries from `cut_from` on are void.
    truncates: bool = False

    @property
    def is_needed(self) -> bool:
        return bool(self.findings)


def plan_repair(filesystem: FileSystem, directory: str) -> RepairPlan:
    """Read everything and say what would be done. The caller holds the folder's lock. Raises OSError."""
    plan = RepairPlan(directory)
    plan.findings = [seen for seen in check_directory(filesystem, directory) if isinstance(seen, Finding)]
    damaged = {finding.path for finding in plan.findings}
    if f"{directory}/{METADATA}" in damaged:
        plan.impossible = f"The file that says whose folder this is, {METADATA}, is lost. {REPLACE}"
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
        plan.impossible = f"The files do not belong together. {REPLACE}"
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
    """Go through the segments in order. `last_index` begins at the base, and follows the entries before the damage."""
    before = "", 0  # the last segment before the damage, and its sectors in use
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
    """The number of records before the first damage. Damage of the first sector costs none of them."""
    first_bad = min((finding.offset for finding in bad if finding.offset), default=1 << 62)
    return sum(record.header.position * SECTOR_BYTES < first_bad for record in records)


def _best_hard_state(filesystem: FileSystem, directory: str, log_term: int) -> HardState:
    """The newest slot that is whole, in no term below the log's."""
    path = f"{directory}/{HARD_STATE}"
    slots = []
    if filesystem.exists(path):
        with closing(filesystem.open(path)) as file:
            slots = [slot for slot in HARD_STATE_SLOTS.decode_both(file) if slot is not None]
    newest = max(slots, key=lambda slot: slot[0])[1] if slots else HardState()
    return newest if newest.current_term >= log_term else HardState(log_term, "")


def carry_out(filesystem: FileSystem, plan: RepairPlan, *, recovery_id: int, aside: str) -> None:
    """Do what the plan says. The caller holds the folder's lock.

    Args:
        recovery_id: drawn at random, not 0.
        aside: name of the folder, inside this one, for what is set aside.

    Raises:
        ValueError: the plan is not needed, or cannot be carried out.
        LogDamaged: there is more damage than the plan knew of: plan again.
        OSError: call both again.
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
    """Replace the damaged segment by one of the same name, with the records before the damage.

    If they reach too far, a truncation follows.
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
    create_segment(filesystem, directory, sequence, first_index, sequence, SEGMENT_BYTES // SECTOR_BYTES).close()
    publish_segment(filesystem, directory, sequence, first_index)


def _copy_aside(filesystem: FileSystem, directory: str, aside: str, name: str) -> None:
    with closing(filesystem.open(f"{directory}/{name}")) as source:
        copy = f"{directory}/{aside}/{name}"
        if filesystem.exists(copy):
            filesystem.remove(copy)  # of a repair that was interrupted
        with closing(filesystem.create(copy, source.size())) as target:
            _copy(source, target, 0, source.size())
            target.sync()
    filesystem.sync_directory(f"{directory}/{aside}")


def _copy(source: File, target: File, start: int, stop: int) -> None:
    for offset in range(start, stop, _COPY_BYTES):
        target.pwrite(source.pread(min(_COPY_BYTES, stop - offset), offset), offset)
