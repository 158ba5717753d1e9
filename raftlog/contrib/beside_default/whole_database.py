"""The advice for a project whose replicated models cannot live beside `default`, or are most of its models."""

from typing import Final

# It continues a sentence.
WHOLE_DATABASE: Final = (
    "replicate the whole database instead: give 'default' raftlog's ENGINE, remove the second alias, the router and "
    "RAFTLOG['DATABASE'], and run `manage.py raft init --adopt`. If rows have been moved already, move them back first"
)
