"""Demote a voter to a learner.

examples:
  manage.py raft demote d    d still replicates everything, but no longer counts toward the majority

see also: raft promote
"""

from typing import Any

from django.core.management.base import CommandParser

from raftlog.management.output import Output
from raftlog.management.raft.members import add_change_arguments
from raftlog.management.raft.promote import change_role


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument("node_id", help="NODE_ID of a voter")
    add_change_arguments(parser)


def run(options: dict[str, Any], output: Output) -> None:
    change_role(options, output, voter=False)
