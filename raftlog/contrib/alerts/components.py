"""The thread that a node runs for mail to ADMINS (parts.py)."""

from collections.abc import Iterator

from django.conf import settings as django_settings

from raftlog.contrib.alerts.mailer import Mailer
from raftlog.operations.node_context import NodeContext
from raftlog.raft.server.component import Component


def components(context: NodeContext) -> Iterator[Component]:
    """Yield the Mailer if this node should mail ADMINS.

    The nodes of a project's tests get none because they are not dedicated, and those of the playground because it sets
    DEBUG.
    """
    settings = context.settings
    if context.is_dedicated and settings.mail_admins and not settings.is_temporary and not django_settings.DEBUG:
        yield Mailer(settings, context.service, context.peers.send)
