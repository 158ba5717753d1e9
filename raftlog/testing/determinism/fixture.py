"""The fixture raft_determinism: check one command inside a test, on the rows of the test's database.

It runs on the test's thread.
"""

from __future__ import annotations

from typing import Any

from raftlog.state_machine.commands.registry import CommandFunction
from raftlog.testing.cluster.databases import temporary_directory
from raftlog.testing.determinism.cases import make_case
from raftlog.testing.determinism.checker import check
from raftlog.testing.determinism.report import text


class Determinism:
    """Checks commands on RAFTLOG["DATABASE"]."""

    def check(self, command: CommandFunction, /, **arguments: Any) -> None:
        """Run the command in other processes, on copies of the test's database, which does not change.

        Those processes must be able to import the command. So it cannot be defined inside a test function.

        Raises:
            AssertionError: the command depends on a condition. The message names the lines and the different values.
            DeterminismError: the command could not be run.
            InvalidArguments: the arguments do not fit the command.
        """
        with temporary_directory() as folder:
            case = make_case(command, arguments, folder / "case.sqlite3")
            findings = check([case]).findings
        if findings:
            raise AssertionError(text(findings))
