"""The raft_determinism fixture, which checks one command within a test, against the rows of the test's database."""

from __future__ import annotations

from typing import Any

from raftlog.state_machine.commands.registry import CommandFunction
from raftlog.testing.cluster.databases import temporary_directory
from raftlog.testing.determinism.cases import make_case
from raftlog.testing.determinism.checker import check
from raftlog.testing.determinism.report import text


class Determinism:
    """Checks that commands are deterministic, using the data in RAFTLOG["DATABASE"]."""

    def check(self, command: CommandFunction, /, **arguments: Any) -> None:
        """Run a command in other processes under varying conditions, and compare the results.

        The command runs on copies of the test's database, which is left unchanged.

        Args:
            command: The command. Other processes must be able to import it, so it cannot be defined inside a test.
            **arguments: The command's arguments.

        Raises:
            AssertionError: The command depends on a condition. The message names the lines and the differing values.
            DeterminismError: The command could not be run.
            InvalidArguments: The arguments do not match the command.
        """
        with temporary_directory() as directory:
            case = make_case(command, arguments, directory / "case.sqlite3")
            findings = check([case]).findings
        if findings:
            raise AssertionError(text(findings))
