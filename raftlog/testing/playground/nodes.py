"""Starts a playground's processes on a copy of the project's databases, and ends them all."""

import os
import shlex
import shutil
import signal
import subprocess
from contextlib import suppress
from pathlib import Path
from typing import IO, Final, cast

import msgspec
from django.conf import settings
from django.core.management.base import CommandError

from raftlog.testing.playground import observer, project
from raftlog.testing.playground.plan import CLUSTER, NODE_IDS, VARIABLE, Plan
from raftlog.testing.processes import NodeProcess, ProcessCluster, ending_with_caller, is_free
from raftlog.utils import hints, program

START_TIMEOUT: Final = 600.0  # seconds
_SCRIPT_VARIABLES: Final = (
    *("DJANGO_SETTINGS_MODULE", "PYTHONPATH", VARIABLE, hints.PLAYGROUND),
    *("RAFTLOG_NODE_ID", "RAFTLOG_OPTIONS", "RAFTLOG_SQLITE_FILE", "RAFTLOG_DATABASE", "RAFTLOG_WRAPPED_SETTINGS"),
)


class Nodes:
    """A context manager, which kills the processes at its end. Start them only from the main thread."""

    def __init__(self, directory: Path, count: int, first_port: int) -> None:
        """Prepare the plan and `count` nodes, without starting them. Raises CommandError if a port is in use."""
        replicated, data = project.replicated_alias(), directory / "data"
        databases = {
            alias: "" if first == replicated else f"{data}/{first}.sqlite3"
            for alias, first in project.first_aliases().items()
        }
        self.plan = Plan(settings.SETTINGS_MODULE, str(directory), first_port, databases)
        for node_id in NODE_IDS[:count]:
            self._require_port(node_id)
        members = {node_id: self.plan.address_of(node_id) for node_id in NODE_IDS[:count]}
        self.cluster = ProcessCluster(
            count,
            data,
            settings_module="raftlog.testing.playground.settings",
            command=program.argv(),
            options=project.kept_options() | {"CLUSTER": CLUSTER, "MEMBERS": members},
            environment={
                VARIABLE: msgspec.json.encode(self.plan).decode(),
                hints.PLAYGROUND: directory.name,
                "RAFTLOG_DATABASE": replicated,  # raftlog.settings reads it
            },
        )
        self._observer: subprocess.Popen[str] | None = None

    def __enter__(self) -> Nodes:
        return self

    def __exit__(self, *exc_info: object) -> None:
        """Kill all processes, because nothing in a playground is worth an orderly shutdown."""
        if self._observer is not None:
            with suppress(OSError), self._observer:
                self._observer.kill()
        for node in self.cluster.running:
            os.killpg(cast("int", node.pid), signal.SIGKILL)  # with its workers, which could still write a file
        self.cluster.kill_all()
        self.cluster.close()
        for node in self.cluster:
            if not (socket_directory := node.settings.socket_path.parent).is_relative_to(self.plan.directory):
                shutil.rmtree(socket_directory, ignore_errors=True)  # the path was too long for a socket

    def form_cluster(self) -> IO[str]:
        """Copy the databases and start the nodes. Return the observer's output. Raises CommandError, RaftlogError."""
        first = self.cluster["a"]
        first.directory.mkdir(parents=True)
        project.copy_database(project.file_of(project.replicated_alias()), first.database)
        for alias, shared_file in self.plan.databases.items():
            if shared_file:
                project.copy_database(project.file_of(alias), Path(shared_file))
        code = f"from {observer.__name__} import main; main()"
        self._observer = process = subprocess.Popen(
            ending_with_caller(*first.command, "shell", "--verbosity=0", "-c", code),
            env=first.environment,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            start_new_session=True,  # Ctrl-C reaches only this process
        )
        lines, signals = cast("IO[str]", process.stdout), cast("IO[str]", process.stdin)
        _wait_for_step(lines)
        for node in self.cluster:
            self._write_script(node)
            node.start()
        self.cluster.wait_for(lambda statuses: all(statuses.values()), START_TIMEOUT, "every node is up")
        print(file=signals, flush=True)
        _wait_for_step(lines)
        return lines

    def start(self, node_id: str) -> NodeProcess:
        """Start a node again, or a spare one, which waits to be added. Raises CommandError."""
        if node_id not in NODE_IDS:
            raise CommandError(f"{node_id!r} is not a node's name. Use a letter from a to z.")
        if node_id in self.cluster.nodes and self.cluster[node_id].is_running:
            raise CommandError(f"{node_id} is already running.")
        self._require_port(node_id)
        if node_id not in self.cluster.nodes:
            self._write_script(self.cluster.new_node(node_id, self.plan.port_of(node_id)))
        self.cluster[node_id].start()
        return self.cluster[node_id]

    def _require_port(self, node_id: str) -> None:
        port = self.plan.port_of(node_id)
        if not 0 < port < 65_536 or not is_free(port):
            raise CommandError(f"Port {port} is not available for {node_id}. Free it, or choose others with --port.")

    def _write_script(self, node: NodeProcess) -> None:
        variables = [f"{name}={node.environment[name]}" for name in _SCRIPT_VARIABLES if name in node.environment]
        script = self.plan.script_of(node.node_id)
        script.write_text(f'#!/bin/sh\nexec {shlex.join(["env", *variables, *node.command])} "$@"\n')
        script.chmod(0o700)


def _wait_for_step(lines: IO[str]) -> None:
    """Raise CommandError with the observer's output if it ends instead of finishing its step."""
    printed = []
    for line in lines:
        if line.rstrip().endswith(observer.DONE):
            return
        printed.append(line)
    raise CommandError(f"The playground could not start. {''.join(printed).strip().removeprefix('CommandError: ')}")
