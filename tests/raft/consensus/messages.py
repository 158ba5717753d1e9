"""Messages as another server would send them. A test names only the fields that matter to it."""

from raftlog.raft.consensus.entries import EntryBatch, Run
from raftlog.raft.consensus.messages import AppendEntries, AppendEntriesResponse, RequestVoteResponse
from tests.raft.consensus.cluster import command


def append_entries(sender, recipient, *, term, prev=(0, 0), terms=(), entries=None, commit=0, incarnation=None):
    """`prev`: index and term of the entry before. `terms`: those of the new entries; without any it is a heartbeat."""
    if entries is None:
        runs = [Run(count=1, term=each, log_time=0) for each in terms]
        entries = EntryBatch(prev[0] + 1, runs, [command(f"{each}") for each in terms])
    return AppendEntries(
        term,
        sender,
        recipient,
        *prev,
        entries=entries,
        leader_commit=commit,
        round=1,
        recipient_incarnation=f"directory-{recipient}" if incarnation is None else incarnation,
    )


def acknowledgement(sender, recipient, *, term, index, success=True, incarnation=None, round=1, **others):
    """The answer that the log agrees up to `index`; with `success=False`, that it does not agree there."""
    return AppendEntriesResponse(
        term,
        sender,
        recipient,
        success=success,
        match_index=index,
        **{"conflict_index": 0, "conflict_term": 0, "last_log_index": index, "applied_index": 0} | others,
        round=round,
        incarnation=f"directory-{sender}" if incarnation is None else incarnation,
    )


def vote_response(sender, *, term, granted=True, pre_vote=False, incarnation=None, log_is_empty=False, reason=""):
    """The answer to candidate a."""
    return RequestVoteResponse(
        term,
        sender,
        "a",
        vote_granted=granted,
        pre_vote=pre_vote,
        incarnation=f"directory-{sender}" if incarnation is None else incarnation,
        log_is_empty=log_is_empty,
        reason=reason,
    )
