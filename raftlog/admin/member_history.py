"""The history of the members, for the "Members" page. It comes from the log of this host's node."""

from typing import Any, Final

from raftlog.admin.pages import TIMEOUT, node_not_responding
from raftlog.commands.context import datetime_of
from raftlog.conf import current_settings
from raftlog.exceptions import RaftlogError
from raftlog.operations.ask import send
from raftlog.operations.membership.requests import ListPastChanges

SHOWN: Final = 50


def history_context() -> dict[str, Any]:
    try:
        past = send(current_settings(), ListPastChanges(SHOWN), timeout=TIMEOUT)
    except (RaftlogError, OSError) as error:
        return {"history_error": node_not_responding(error)}
    return {
        "history": [(each, datetime_of(each.log_time)) for each in past.changes],
        "has_more_history": not past.is_complete,
    }
