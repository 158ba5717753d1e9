"""The playground's prompt, below the output of the nodes and the summaries of the status."""

import cmd
import shlex
import subprocess
import threading
from collections.abc import Iterable
from contextlib import suppress
from typing import Any, Final

from django.core.management.base import CommandError

from raftlog.testing.playground import directory
from raftlog.testing.playground.nodes import Nodes
from raftlog.testing.playground.plan import NODE_IDS
from raftlog.testing.playground.terminal import Terminal
from raftlog.testing.processes import NodeProcess, ending_with_caller
from raftlog.utils import clock, hints

RELAY_INTERVAL: Final = 0.1  # seconds between two reads of the nodes' output
LISTEN_TIMEOUT: Final = 60.0  # seconds for which `start` waits


class Console(cmd.Cmd):
    """Reads and runs the playground's commands. The docstring of each do_ method is its help.

    Use it on the main thread.
    """

    doc_header = "Commands (type help COMMAND):"

    def __init__(self, nodes: Nodes, terminal: Terminal, subcommands: Iterable[str]) -> None:
        super().__init__()
        self._nodes, self._cluster, self._terminal = nodes, nodes.cluster, terminal
        self._subcommands = sorted(subcommands)

    def run(self, summaries: Iterable[str]) -> None:
        """Read and run commands until `quit`, or until Ctrl-D on a terminal.

        Without a terminal, the end of the input does not end the playground, and only a signal does.
        """
        self._terminal.print("   ".join(f"{node.node_id}: {node.http_address}/" for node in self._cluster))
        self._terminal.print(
            f"Type `help` for the commands. In another terminal, use {directory.NAME}/a like manage.py."
        )
        skipped = {node.node_id: node.log_file.stat().st_size for node in self._cluster}  # the start has gone well
        threading.Thread(target=self._relay_output, args=[skipped], name="playground-output", daemon=True).start()
        threading.Thread(target=self._relay_summaries, args=[summaries], name="playground-status", daemon=True).start()
        self._terminal.complete_with(self.complete)
        with suppress(EOFError):
            while not self._obey(self._terminal.read_line()):
                pass
            return
        if not self._terminal.is_interactive:
            threading.Event().wait()

    def _obey(self, line: str) -> bool:
        try:
            return bool(self.onecmd(line))
        except (CommandError, ValueError) as error:  # shlex raises the latter
            self._terminal.print(str(error))
            return False

    # Commands

    def do_kill(self, node_id: str) -> None:
        """kill NODE: End a node without warning, as a power failure would."""
        self._running(node_id).kill()

    def do_stop(self, node_id: str) -> None:
        """stop NODE: Shut a node down. A leader hands over first."""
        self._running(node_id).stop()

    def do_start(self, node_id: str) -> None:
        """start NODE: Start a node again, with the present code. A new letter starts a spare node, for `raft add`."""
        node, deadline = self._nodes.start(node_id), clock.monotonic() + LISTEN_TIMEOUT
        while node.is_running and node.status() is None and clock.monotonic() < deadline:
            clock.sleep(RELAY_INTERVAL)
        if node.is_running:
            self._terminal.print(f"{node_id}: {node.http_address}/")

    def do_raft(self, line: str) -> None:
        """raft SUBCOMMAND: Run a subcommand, such as `raft status`, on the first running node. `raft` lists them."""
        self._manage(next(iter(self._cluster.running), self._cluster["a"]), ["raft", *shlex.split(line)])

    def do_on(self, line: str) -> None:
        """on NODE COMMAND: Run any management command on a node, as in `on b raft drain` or `on a migrate`."""
        node_id, *arguments = shlex.split(line) or [""]
        self._manage(self._known(node_id), arguments)

    def do_quit(self, _line: str) -> bool:
        """quit: Stop the nodes, and delete their files. Ctrl-C does the same."""
        return True

    def default(self, line: str) -> None:
        """Run a line that begins with a node's script as an `on` command, so that a hint can be pasted as it is."""
        prefix = f"{directory.NAME}/"
        if not line.startswith(prefix):
            raise CommandError(f"There is no command {line.split()[0]!r}. Type `help` to list them.")
        self.do_on(line.removeprefix(prefix))

    def emptyline(self) -> bool:
        """Do nothing for an empty line. By default, Cmd would repeat the last command."""
        return False

    def _manage(self, node: NodeProcess, arguments: list[str]) -> None:
        if arguments == ["raft", "run"]:  # it would keep the terminal
            self.do_start(node.node_id)
            return
        command = ending_with_caller(*node.command, *arguments)
        with self._terminal.exclusively(), subprocess.Popen(command, env=node.environment) as process:
            try:
                while process.returncode is None:
                    with suppress(KeyboardInterrupt):  # Ctrl-C is meant for the command, such as `raft status --watch`
                        process.wait()
            finally:
                process.kill()

    def _known(self, node_id: str) -> NodeProcess:
        if node_id not in self._cluster.nodes:
            raise CommandError(f"There is no node {node_id!r}. Name one of {', '.join(self._cluster.nodes)}.")
        return self._cluster[node_id]

    def _running(self, node_id: str) -> NodeProcess:
        if not (node := self._known(node_id)).is_running:
            raise CommandError(f"{node_id} is not running. Type `start {node_id}` to start it.")
        return node

    # Completion

    def complete_kill(self, text: str, *_: Any) -> list[str]:
        return _beginning_with(text, [node.node_id for node in self._cluster.running])

    complete_stop = complete_kill

    def complete_start(self, text: str, *_: Any) -> list[str]:
        spare = [node_id for node_id in NODE_IDS if node_id not in self._cluster.nodes][:1]
        return _beginning_with(text, [node.node_id for node in self._cluster if not node.is_running] + spare)

    def complete_on(self, text: str, *_: Any) -> list[str]:
        return _beginning_with(text, self._cluster.nodes)

    def complete_raft(self, text: str, line: str, start: int, _end: int) -> list[str]:
        is_subcommand = line[:start].split() == ["raft"]
        return _beginning_with(text, self._subcommands if is_subcommand else self._cluster.nodes)

    # Other threads

    def _relay_summaries(self, summaries: Iterable[str]) -> None:
        with suppress(ValueError):  # the playground has ended, and has closed the pipe
            for line in summaries:
                self._terminal.print(hints.for_playground(line.rstrip(), "a"))

    def _relay_output(self, positions: dict[str, int]) -> None:
        while True:
            for node_id, node in self._cluster.nodes.copy().items():
                with suppress(FileNotFoundError), node.log_file.open("rb") as log:
                    log.seek(positions.setdefault(node_id, 0))
                    for line in filter(lambda line: line.endswith(b"\n"), log):
                        positions[node_id] += len(line)
                        text = hints.for_playground(line.decode(errors="replace"), node_id)
                        self._terminal.print(f"{node_id} | {text.rstrip()}")
            clock.sleep(RELAY_INTERVAL)


def _beginning_with(text: str, words: Iterable[str]) -> list[str]:
    return [f"{word} " for word in words if word.startswith(text)]
