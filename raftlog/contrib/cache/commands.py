"""The commands of the cache: changes of one location, in order, each with its own answer.

A change is a list: ["set" | "add", key, value, ttl], ["touch", key, ttl], ["delete", key], ["increment", key, delta] or
["clear"]. A value is an int of 64 bits, or bytes. A ttl is in microseconds from the entry's log time. None: for ever; 0
or less: the key is deleted.

A new kind of change needs a new version of the command, because older nodes must wait before such an entry.

Commands run on each node's thread that applies the log, one at a time.
"""

from __future__ import annotations

from typing import Any

from django.db import router
from django.db.models import F

from raftlog import command
from raftlog.contrib.cache.models import Entry
from raftlog.contrib.cache.rows import Rows


@command(name="raftlog_cache.write", is_numbered=False)
def write(ctx: Any, *, location: str, changes: list, max_entries: int, cull_frequency: int) -> list:
    """Apply `changes` in order. Returns an answer for each.

    "set", "clear": True. "add", "touch", "delete": whether it changed something. "increment": the new number, or
    MISSING, NO_INTEGER or OVERFLOW.

    If new keys exceed `max_entries`, expired entries are deleted first. Then one in `cull_frequency` goes (0: all),
    starting with those that were written longest ago.
    """
    rows = Rows(location, ctx)
    rows.load({key for _, *rest in changes for key in rest[:1]})
    rows.make_room({change[1] for change in changes if change[0] in ("set", "add")}, max_entries, cull_frequency)
    answers = [getattr(rows, kind)(*rest) for kind, *rest in changes]
    rows.save()
    return answers


@command(name="raftlog_cache.time_set_back", is_numbered=False)
def time_set_back(ctx: Any, *, before: int, by: int) -> None:
    """`raft time` has set log time back from `before` by `by` microseconds: no entry lives longer for that."""
    if ctx.log_time < before:
        entries = Entry.objects.using(router.db_for_write(Entry))
        entries.filter(expires_at__gt=ctx.log_time).update(expires_at=F("expires_at") - by)
