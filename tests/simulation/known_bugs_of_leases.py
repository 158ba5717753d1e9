"""Known bugs of read leases (tests.simulation.mutations)."""

from math import inf
from typing import Any

import msgspec

from raftlog.raft.consensus import leases, read_leases, request_vote, timeout_now, timing
from raftlog.raft.consensus.messages import LeaseGrant
from raftlog.raft.consensus.progress import Progress
from raftlog.raft.consensus.server_state import ServerState
from raftlog.raft.server import lease_publisher
from raftlog.raft.server.lease_publisher import LeasePublisher
from tests.simulation.mutation import Patch, mutation, patched
from tests.simulation.workload import configure_django

# The leader's lease (raft/consensus/leases.py)


@mutation(
    "lease-survives-timeout-now",
    "a leader continues to read by its lease after it sent TimeoutNow",
    fault="hand-over-too-late",
)
def _lease_survives_timeout_now() -> list[Patch]:
    return [(timeout_now, "end_lease", lambda state: None)]


@mutation(
    "votes-in-spite-of-leases",
    "a lost connection shortens the refusal of votes though leases are on",
    fault="cut-off-leader",
)
def _votes_in_spite_of_leases() -> list[Patch]:
    def holds(state: ServerState, now: float) -> bool:
        return False

    return [(timing, "holds_votes", holds), (request_vote, "holds_votes", holds)]


@mutation(
    "candidate-forgets-its-promise",
    "a follower that holds its vote for others stands for election itself",
    fault="cut-off-leader-gradually",
)
def _candidate_forgets_its_promise() -> list[Patch]:
    return [(request_vote, "holds_votes", lambda state, now: False)]


# The safety conditions of raft/consensus/read_leases.py, by their numbers


@mutation("commit-passes-holders", "condition 1: an entry commits as soon as a majority has it", fault="isolate-reader")
def _commit_passes_holders() -> list[Patch]:
    def commit_limit(state: ServerState, majority_index: int, now: float) -> int:
        read_leases.expire_leases(state, now)
        return majority_index

    return [(read_leases, "commit_limit", commit_limit)]


@mutation(
    "restarted-holder-acknowledges",
    "condition 1: a new process acknowledges for the earlier one",
    fault="restart-holder",
)
def _restarted_holder_acknowledges() -> list[Patch]:
    def receive_request(state: ServerState, progress: Progress, message: Any, now: float) -> bool:
        for (peer, _), lease in state.as_leader.granted_leases.items():
            if peer == message.sender and message.success:
                lease.match_index = max(lease.match_index, message.match_index)
        original(state, progress, message, now)
        return True

    original = read_leases.receive_request
    return [(read_leases, "receive_request", receive_request)]


@mutation("grant-survives-reboot", "condition 1: a process accepts a grant for an earlier one", fault="restart-holder")
def _grant_survives_reboot() -> list[Patch]:
    def receive_grant(state: ServerState, grant: LeaseGrant | None) -> None:
        original(state, grant and msgspec.structs.replace(grant, run_id=state.run_id))

    original = read_leases.receive_grant
    return [(read_leases, "receive_grant", receive_grant)]


@mutation(
    "grant-before-entries", "condition 2: a follower that lacks committed entries gets a lease", fault="isolate-reader"
)
def _grant_before_entries() -> list[Patch]:
    def grant(state: ServerState, peer: str, progress: Progress, last_index: int, now: float) -> LeaseGrant | None:
        return original(state, peer, progress, state.commit_index, now)

    original = read_leases.grant
    return [(read_leases, "grant", grant)]


@mutation(
    "lease-counts-from-grant", "condition 3: a holder counts its lease from the grant's arrival", fault="late-grant"
)
def _lease_counts_from_grant() -> list[Patch]:
    def receive_grant(state: ServerState, grant: LeaseGrant | None) -> None:
        original(state, grant and msgspec.structs.replace(grant, requested_at=state.latest_now))

    original = read_leases.receive_grant
    return [(read_leases, "receive_grant", receive_grant)]


@mutation(
    "grant-outlasts-leader",
    "condition 4: a follower's lease may end after its leader's",
    fault="cut-off-leader-with-holder",
)
def _grant_outlasts_leader() -> list[Patch]:
    def grant(state: ServerState, *arguments: Any) -> LeaseGrant | None:
        end = inf if leases.lease_end(state) > -inf else -inf
        with patched(read_leases, "lease_end", lambda state: end):
            return original(state, *arguments)

    original = read_leases.grant
    return [(read_leases, "grant", grant)]


@mutation(
    "transfer-passes-holders",
    "condition 5: TimeoutNow is sent while followers have leases",
    fault="hand-over-past-holder",
)
def _transfer_passes_holders() -> list[Patch]:
    return [(timeout_now, "last_expiry", lambda state: -inf)]


@mutation(
    "revocation-unconfirmed",
    "condition 6: a lease ends when the leader stops granting it",
    fault="hand-over-past-holder",
)
def _revocation_unconfirmed() -> list[Patch]:
    def grant(state: ServerState, peer: str, progress: Progress, *arguments: Any) -> LeaseGrant | None:
        granted = original(state, peer, progress, *arguments)
        if granted is None and progress.lease_request is not None:
            state.as_leader.granted_leases.pop((peer, progress.lease_request.run_id), None)
        return granted

    original = read_leases.grant
    return [(read_leases, "grant", grant)]


@mutation(
    "grant-survives-release",
    "condition 6: a holder accepts a grant from before its release",
    fault="grant-after-release",
)
def _grant_survives_release() -> list[Patch]:
    def receive_grant(state: ServerState, grant: LeaseGrant | None) -> None:
        original(state, grant and msgspec.structs.replace(grant, number=state.next_lease_request))

    original = read_leases.receive_grant
    return [(read_leases, "receive_grant", receive_grant)]


@mutation("lease-never-expires", "commits wait for a holder until it releases its lease", fault="restart-holder")
def _lease_never_expires() -> list[Patch]:
    return [(read_leases, "expire_leases", lambda state, now: None), (read_leases, "next_expiry", lambda state: inf)]


# Marks


@mutation(
    "acknowledged-before-marked", "a holder marks an entry only when it learns of its commit", fault="stop-reading"
)
def _acknowledged_before_marked() -> list[Patch]:
    return [(lease_publisher, "last_possible_commit", lambda state: state.commit_index)]


@mutation("marks-cleared-at-commit", "marks are cleared before the database shows their entry", fault="stop-reading")
def _marks_cleared_at_commit() -> list[Patch]:
    def update_marks(self: LeasePublisher) -> None:
        with patched(self._raft, "last_applied", self._raft.commit_index):
            original(self)

    original = LeasePublisher._update_marks
    return [(LeasePublisher, "_update_marks", update_marks)]


@mutation("marks-miss-a-table", "a transaction's first table is not marked", workload="sql", fault="clock-drift")
def _marks_miss_a_table() -> list[Patch]:
    configure_django()
    from raftlog.apply.transactions import changed_tables

    class Decoder:
        def decode(self, body: memoryview) -> Any:
            head = original.decode(body)
            return msgspec.structs.replace(head, tables=head.tables[1:])

    original = changed_tables._decoder
    return [(changed_tables, "_decoder", Decoder())]
