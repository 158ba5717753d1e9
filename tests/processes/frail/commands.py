"""A command that tells the cluster's time."""

from raftlog import command


@command(takes_context=True)
def what_time(context):
    """Log time in seconds since the epoch."""
    return context.now.timestamp()
