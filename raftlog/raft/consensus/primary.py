"""The apply limit, which keeps the followers' databases behind the leader's (rule: primary first).

An engine needs it if all transactions run on one member, the *primary*, as PostgreSQL's do.

Transactions run on the primary's server, and must see whatever any host has seen. A leader that is the primary
therefore sends an *apply limit* with its commit index: the last entry that its own database shows. Followers commit as
usual, but apply nothing beyond the limit. The leader also states the epoch, once the leader's database shows every
entry that a host may have applied without a limit.
"""

from raftlog.raft.consensus.server_state import ServerState

# Any server


def note_visible(state: ServerState, index: int, epoch: int) -> None:
    """Record that the database shows the rows up to `index`.

    As of that entry, this server is the primary of `epoch`, or is not the primary if `epoch` is 0.
    """
    if state.leadership is not None and epoch != state.primary_epoch:
        state.leadership.unlimited_index = state.commit_index
    state.primary_epoch, state.noted_visible_index = epoch, index


def leader_epoch(state: ServerState) -> int:
    """Return the epoch in which the leader is PostgreSQL's primary and is up to date, or 0.

    Up to date means that it has everything that any host has seen or acknowledged.

    Once a leader has stated an epoch, the statement stays true while that leader leads and the epoch's gate is open.
    """
    leadership = state.leadership
    if leadership is None:
        return state.stated_epoch
    has_everything = state.visible_index >= max(leadership.first_own_index, leadership.unlimited_index)
    return state.primary_epoch if has_everything else 0


def applicable_index(state: ServerState) -> int:
    """Return the last entry that this server may apply, once the entry is durable here."""
    return min(state.commit_index, state.apply_limit or state.commit_index)


def learn_limit(state: ServerState, limit: int, commit_index: int) -> None:
    """Update this server's apply limit from that of a leader that has committed the entries up to `commit_index`.

    A `limit` of 0 means that the leader has set none.

    Messages may overtake each other, so one without a limit releases only the entries that it commits.
    """
    if limit or state.apply_limit:
        state.apply_limit = max(state.apply_limit, limit or commit_index)


# The leader


def limit_for_followers(state: ServerState) -> int:
    """Return the apply limit to send, or 0 if there is none."""
    return state.visible_index if state.primary_epoch else 0


def released_index(state: ServerState) -> int:
    """Return the last entry that followers may apply."""
    return limit_for_followers(state) or state.commit_index
