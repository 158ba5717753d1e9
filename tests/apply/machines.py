"""Makes state machines as a node does."""

from raftlog.apply.state_machine import DatabaseStateMachine
from raftlog.commands.registry import registry
from raftlog.commands.runner import Runner


def new_machine(alias="default", *, commands=registry, **options):
    return DatabaseStateMachine(alias, Runner(commands), **options)
