"""Makes state machines as a node does."""

from raftlog.apply.state_machine import DatabaseStateMachine


def new_machine(alias="default", **options):
    return DatabaseStateMachine(alias, **options)
