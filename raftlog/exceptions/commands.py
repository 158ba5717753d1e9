"""Internal: the failures of a command's call that raftlog tells apart."""

from django.db.utils import NotSupportedError

from raftlog.exceptions.base import CommandFailed, Overloaded, PermanentError


class CommandBlocked(Overloaded):
    """On PostgreSQL, another transaction held a lock that a call needs until shortly before the call's timeout.

    The call was rolled back. The message names that transaction's database process."""


class CommandCrashed(CommandFailed):
    """The worker's process ended while running the command, for example for lack of memory. Nothing was changed."""


class NotMigrated(PermanentError):
    """The command uses a table or column that the replicated database lacks. The command's changes were rolled back.

    Run `manage.py migrate` and propose the command again."""

    __str__ = Exception.__str__


class NotMoved(NotSupportedError):
    """A query uses a model whose rows are still in the other database. Run `manage.py raft move`."""
