"""`manage.py demo`: runs a local cluster and kills its leader under load, to show that no write is lost."""

import shutil
import signal
import socket
import sys
import tempfile
import webbrowser
from pathlib import Path
from typing import Any

from django.core.management.base import BaseCommand, CommandError, CommandParser

import demo_site
from demo_site.demo.compare import compare
from demo_site.demo.scenario import Result, Scenario
from demo_site.demo.story import Story
from demo_site.room.context import USER
from demo_site.room.files import TUTORIAL
from demo_site.room.room import Room
from demo_site.room.view import bank_of
from demo_site.room.visitors import Visitors
from demo_site.room.web import serve_page
from raftlog.exceptions import RaftlogError
from raftlog.exceptions.transport import AddressInUse
from raftlog.management.commands.raft import HelpFormatter
from raftlog.management.output import Output, table
from raftlog.raft.transport.descriptors import raise_descriptor_limit
from raftlog.testing.processes import NodeProcess, ProcessCluster

MAX_NODES = 25
MAX_PORT = 65_535
OTHER_PORT = "Choose another port with --port, or pass --port 0 for any free one."
NEXT_STEP = (
    "Next: follow the tutorial at {tutorial}\n"
    "In your own project, `manage.py raft playground` starts a cluster like this one."
)
MANAGE = (sys.executable, str(Path(demo_site.__file__).parents[1] / "manage.py"))


class Command(BaseCommand):
    help = "Start a cluster, kill its leader during writes, and show that nothing was lost or duplicated."
    requires_system_checks: list[str] = []

    def create_parser(self, prog_name: str, subcommand: str, **kwargs: Any) -> CommandParser:
        epilog = (
            "examples:\n"
            "  manage.py demo                     three nodes; the leader is killed\n"
            "  manage.py demo --nodes 7 --kill 3  three of seven at once\n"
            "  manage.py demo --commands 5000     a longer run\n"
            "  manage.py demo --serve             a page that shows how Raft works, on seven nodes\n"
            "  manage.py demo --serve --nodes 3   the same on a small machine\n\n"
            "The exit code is 0 only if no acknowledged write was lost or duplicated and all databases are equal."
        )
        return super().create_parser(prog_name, subcommand, epilog=epilog, formatter_class=HelpFormatter, **kwargs)

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument("--nodes", type=int, help="number of nodes (default: 3; 7 with --serve)")
        parser.add_argument("--kill", type=int, default=None, help="nodes to kill, leader first (default: 1)")
        parser.add_argument("--commands", type=int, default=300, help="number of writes (default: 300)")
        parser.add_argument(
            "--dir", type=Path, help="where to keep logs and databases (default: a temporary directory)"
        )
        parser.add_argument("--keep", action="store_true", help="keep the temporary directory")
        parser.add_argument("--serve", action="store_true", help="serve a page that shows how Raft works")
        parser.add_argument("--port", type=int, default=8000, help="the page's port (default: 8000; 0 for any)")
        parser.add_argument("--no-browser", action="store_true", help="do not open a browser")
        parser.add_argument("--json", action="store_true", help="print the result as JSON, and progress to stderr")

    def handle(self, *args: Any, **options: Any) -> None:
        raise_descriptor_limit()  # the proxies between seven nodes can need more than the 256 files of macOS
        nodes, kill = options["nodes"], options["kill"]
        nodes = (7 if options["serve"] else 3) if nodes is None else nodes
        kill = (1 if nodes > 2 else 0) if kill is None else kill
        refuse_impossible(nodes, kill, options["commands"], least=3 if options["serve"] else 1)
        if options["serve"]:
            refuse_unusable_port(options["port"])
        directory = make_directory(options["dir"])
        previous = signal.signal(signal.SIGTERM, _exit_on_signal)
        kept = options["dir"] is not None or options["keep"]
        try:
            if options["serve"]:
                output = Output(self.stdout, as_json=options["json"])
                progress = Output(self.stderr) if options["json"] else output
                sys.exit(serve(nodes, directory, output, progress, options["port"], browse=not options["no_browser"]))
            result = self._play(directory, nodes, kill, options)
        except KeyboardInterrupt:
            self.stderr.write("interrupted; the nodes were stopped")
            sys.exit(130)
        except AddressInUse as error:
            raise CommandError(f"--port {options['port']}: another program has taken it. {OTHER_PORT}") from error
        except RaftlogError as error:
            kept = True
            raise CommandError(f"{error}\nThe data directories were kept in {directory}") from error
        finally:
            signal.signal(signal.SIGTERM, previous)
            if not kept:
                shutil.rmtree(directory, ignore_errors=True)
        if not result.ok:
            sys.exit(1)

    def _play(self, directory: Path, nodes: int, kill: int, options: dict[str, Any]) -> Result:
        output = Output(self.stdout, as_json=options["json"])
        story_stream = Output(self.stderr).stream if options["json"] else output.stream
        cluster = ProcessCluster(
            nodes,
            directory,
            settings_module="demo_site.settings",
            command=MANAGE,
            options={"CLUSTER": "demo"},
        )
        with cluster:
            with Story(story_stream, list(cluster.nodes), options["commands"]) as story:
                result = Scenario(cluster, story, commands=options["commands"], kill=kill).run()
            tell(result, output)
            output.result(result.as_dict())
        return result


def refuse_impossible(nodes: int, kill: int, commands: int, least: int = 1) -> None:
    """Raise CommandError if the demo cannot run with these options."""
    if not least <= nodes <= MAX_NODES:
        raise CommandError(f"--nodes {nodes}: choose from {least} to {MAX_NODES}.")
    most, majority = (nodes - 1) // 2, nodes // 2 + 1
    if not 0 <= kill <= most:
        raise CommandError(
            f"--kill {kill}: of {nodes} nodes at most {most} may be down, since a majority ({majority}) must be up "
            f"to elect a leader and to write. {2 * kill + 1} nodes survive {kill}."
            if kill > 0
            else f"--kill {kill}: it cannot be negative."
        )
    if commands < 1:
        raise CommandError(f"--commands {commands}: at least 1 is needed.")


def refuse_unusable_port(port: int) -> None:
    """Raise CommandError if the page cannot be served on this port. Check first, because the nodes start slowly."""
    if not 0 <= port <= MAX_PORT:
        raise CommandError(f"--port {port}: choose from 0 to {MAX_PORT}.")
    with socket.socket() as listener:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # as the server does
        try:
            listener.bind(("127.0.0.1", port))
        except OSError as error:
            raise CommandError(f"--port {port}: {error.strerror}. {OTHER_PORT}") from error


def make_directory(directory: Path | None) -> Path:
    if directory is None:
        return Path(tempfile.mkdtemp(prefix="raftlog-demo-"))
    directory = directory.absolute()
    directory.mkdir(parents=True, exist_ok=True)
    if any(directory.iterdir()):
        raise CommandError(
            f"--dir {directory}: the directory is not empty. Each demo creates a new cluster and needs its own."
        )
    return directory


def make_user(node: NodeProcess) -> None:
    node.manage("createsuperuser", "--noinput", "--username", USER, "--email", "demo@localhost")


def tell(result: Result, output: Output) -> None:
    """Print the human-readable summary."""
    rows = [
        ["acknowledged", result.acknowledged, "writes that were confirmed to the client"],
        ["by transactions", result.transactions, "of those were plain ORM code in atomic(); the rest were commands"],
        ["looked up", result.looked_up, "writes with an unknown outcome, which the client then looked up"],
        ["lost", result.lost, "acknowledged, but missing from a node's database"],
        ["duplicated", result.doubled, "applied more than once"],
        ["databases equal", result.databases_equal, "all rows of all replicated tables, on all nodes"],
        ["failover", in_ms(result.failover_ms), "from kill -9 until a new leader was elected"],
        ["write gap", in_ms(result.write_gap_ms), "longest time without an acknowledged write around the kill"],
        ["catch-up", in_ms(result.catch_up_ms), "from restarting the killed nodes until they had caught up"],
    ]
    output.line()
    output.show(table(["", "", ""], rows))
    for problem in result.problems:
        output.line(f"PROBLEM: {problem}", "bold red")
    summary = "OK: nothing lost, nothing duplicated, all databases equal." if result.ok else "FAILED."
    output.line(summary, "bold green" if result.ok else "bold red")
    output.line(NEXT_STEP.format(tutorial=TUTORIAL))


def in_ms(value: float | None) -> str | None:
    return None if value is None else f"{value:,.0f} ms"


def serve(nodes: int, directory: Path, output: Output, progress: Output, port: int, *, browse: bool) -> int:
    """Serve the page until Ctrl-C or SIGTERM, then restore all nodes and compare them. Return the exit code."""
    room = Room(nodes, directory, MANAGE, {"DJANGO_SUPERUSER_PASSWORD": USER}, port)
    try:
        with Story(progress.stream, list(room.cluster.nodes)) as story:
            room.start(story)
            with story.step("creating the admin's user"):
                make_user(next(iter(room.cluster)))
        visitors = Visitors(room)
        serve_page(room, visitors, lambda address: announce(room, progress, address, browse=browse))
        progress.line("bringing all nodes back, to compare their databases")
        index = room.heal()
        found = compare({node.node_id: node.database for node in room.cluster}, visitors.acknowledged)
        found.broken_rules += [
            f"{node.node_id}: {visitors.paid_in} cents were deposited, but it has {bank}"
            for node in room.cluster
            if (bank := (bank_of(node.database) or {}).get("paid_in", 0)) < visitors.paid_in
        ]
        result = {"ok": found.ok, "nodes": nodes, "acknowledged": visitors.count, "index": index}
        result |= {"databases_equal": found.databases_equal, "problems": list(found.problems())}
        output.result(result)
        for problem in found.problems():
            output.line(f"PROBLEM: {problem}", "bold red")
        output.line(f"{visitors.count:,} simulated transfers were acknowledged.")
        output.line("OK: all databases equal, no money made or lost." if found.ok else "FAILED.")
        output.line(NEXT_STEP.format(tutorial=TUTORIAL))
        return 0 if found.ok else 1
    finally:
        room.close()


def announce(room: Room, output: Output, address: str, *, browse: bool) -> None:
    output.line(f"\nOpen {address}   (press Ctrl-C to stop)", "bold")
    for node_id, site in room.sites.items():
        output.line(f"  {node_id}: serving the site at {site}")
    output.line(f"each has an admin at /admin/ (user {USER}, password {USER}), which includes the cluster pages")
    output.line()
    output.line(NEXT_STEP.format(tutorial=address + TUTORIAL))
    if browse:
        webbrowser.open(address)


def _exit_on_signal(number: int, frame: Any) -> None:
    sys.exit(128 + number)
