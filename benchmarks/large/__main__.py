"""Measure migrations, test databases and bulk writes on three hosts, beside the stock backend or another build.

The application runs on host a. The *cost* of a step is the CPU time of the application, of its database server, and of
one follower's node and server, until all hosts have applied the step. During the steps that touch every row, host b
writes to another table, and queries that table.

The systems of one engine stay up and take turns in a shuffled order. The ratios are those of the engine's first system
to each other one, within each round. Requires Linux and a C compiler.

systems:
  raftlog-sqlite and raftlog-pg, and the stock backends sqlite and postgresql-single. Append @COMMIT or @DIRECTORY to
  use another build of raftlog.

steps:
  migrate                   the first `migrate`, with Django's contrib apps and 20 models
  test_database             a test database, with those apps and 50 models
  create_tables             of an app with 300 models and no migrations, in one transaction
  first_write               after that
  test_cases                100 tests of TestCase in that app
  transaction_tests         30 tests of TransactionTestCase in that app
  bulk_create               of all rows
  bulk_update               of about 1,000 rows
  update_some, delete_some  of 5,000 rows
  add_field, drop_index     on the large table, and likewise add_index and rewrite
  update, delete            of all rows

examples:
  python -m benchmarks.large
  python -m benchmarks.large --systems raftlog-pg,raftlog-pg@HEAD --steps add_field --tables 500 --json
"""

import contextlib
import json
import signal
import sys
from collections.abc import Iterator, Sequence
from typing import Any, Final, NamedTuple

from benchmarks.large.remote import Client
from benchmarks.large.schema import write_app
from benchmarks.output import comma_separated, describe_machine, parser_for, print_table, tell
from benchmarks.processes import family_cpu_seconds
from benchmarks.turns import shuffled, summarize
from benchmarks.whole_site.systems import HOSTS, System, started_systems

SYSTEMS: Final = "raftlog-sqlite,sqlite,raftlog-pg,postgresql-single"
SETTINGS: Final = "benchmarks.large.settings"
STEPS_WITH_MANY_MODELS: Final = ("create_tables", "first_write", "test_cases", "transaction_tests")
STEPS: Final = (
    "migrate",
    "test_database",
    *STEPS_WITH_MANY_MODELS,
    "bulk_create",
    "bulk_update",
    "update_some",
    "delete_some",
    "add_field",
    "drop_index",
    "add_index",
    "rewrite",
    "update",
    "delete",
)
TOUCH_EVERY_ROW: Final = ("bulk_create", "add_index", "rewrite", "update", "delete")
MODEL_COUNTS: Final = {"migrate": 20, "test_database": 50}
COUNTED_PROCESSES: Final = ("postgres-a", "node-c", "postgres-c")  # besides the application


class Turn(NamedTuple):
    """One step on one system, in seconds. The write and the query are those of host b, or 0 if there was none."""

    cost: float
    duration: float
    longest_write: float = 0.0
    longest_query: float = 0.0


class Site:
    """A running system, with an application on each host."""

    def __init__(self, system: System, stack: contextlib.ExitStack, rows: int, tables: int, models: int) -> None:
        self.system, self._rows, self._models = system, rows, models
        self._apps = {step: write_app(system.directory, count) for step, count in MODEL_COUNTS.items()}
        self._apps |= dict.fromkeys(STEPS_WITH_MANY_MODELS, "benchmarks.large.many")
        self._clients = {host: stack.enter_context(self._start_client(host)) for host in HOSTS}
        self._clients["a"].call("create")
        self._clients["a"].call("create_other_tables", tables)

    def _start_client(self, host: str, app: str = "") -> Client:
        variables = {"LARGE_APP": app, "LARGE_MODELS": str(self._models)}
        return Client(self.system.environment(host) | variables, self.system.directory)

    def measure(self, step: str) -> Turn:
        if step in self._apps:  # these begin with a new process in real life too
            with self._start_client("a", self._apps[step]) as application:
                return self._run(application, step)
        application = self._clients["a"]
        if step == "bulk_create":
            application.call("empty")
        else:
            application.call("fill", self._rows)
        self._catch_up()
        self.system.vacuum("large_order")
        if step not in TOUCH_EVERY_ROW:
            return self._run(application, step)
        return self._run(application, step, other=self._clients["b"])

    def _run(self, application: Client, step: str, other: Client | None = None) -> Turn:
        application.call("prepare", step, self._rows)
        with _other_work(other) as longest:
            before = self._cpu_seconds(application)
            duration = application.call("work")
            self._catch_up()
            cost = self._cpu_seconds(application) - before
        application.call("undo")
        self._catch_up()
        return Turn(cost, duration, *longest)

    def _catch_up(self) -> None:
        for client in self._clients.values():
            client.call("catch_up")

    def _cpu_seconds(self, application: Client) -> float:
        servers = [each for name, each in self.system.processes.running.items() if name in COUNTED_PROCESSES]
        return sum(family_cpu_seconds(each.pid) for each in (application.process, *servers))

    def check(self) -> None:
        """Exit unless all hosts have the same rows, and the leader is still the same."""
        self.system.compare_hosts()
        if trouble := self.system.trouble():
            sys.exit(trouble)


@contextlib.contextmanager
def _other_work(client: Client | None) -> Iterator[list[float]]:
    """Write and query during the block. The list then gets the seconds of the longest write and query."""
    if client is None:
        yield []
        return
    longest: list[float] = []
    kinds = ("writing", "querying")
    for kind in kinds:
        client.call(f"begin_{kind}")
    yield longest
    for kind in kinds:
        attempts = client.call(f"end_{kind}")
        if errors := [error for _, error in attempts if error]:
            sys.exit(f"{kind} on host b has failed: {errors[0]}")
        longest.append(max((seconds for seconds, _ in attempts), default=0.0))


def compare(names: list[str], options: Any) -> dict[str, dict[str, dict[str, Any]]]:
    """Return the summary of each step."""
    with contextlib.ExitStack() as stack:
        systems = started_systems(names, SETTINGS, stack)
        sites = {
            name: Site(system, stack, options.rows, options.tables, options.models) for name, system in systems.items()
        }
        turns: dict[str, dict[str, list[Turn]]] = {step: {name: [] for name in sites} for step in options.steps}
        for number in range(options.rounds):
            for step in options.steps:
                tell(f"round {number + 1} of {options.rounds}: {step}")
                for name in shuffled(sites):
                    turns[step][name].append(sites[name].measure(step))
        for site in sites.values():
            site.check()
    return {step: summarize(of_step) for step, of_step in turns.items() if of_step}


def show(engine: str, results: dict[str, dict[str, dict[str, Any]]]) -> None:
    titles = ["Cost, s", "Duration, s", "Longest write, s", "Longest query, s"]
    rows = []
    for step, summary in results.items():
        for name, found in summary.items():
            rows.append([step, name])
            for measure in Turn._fields:
                rows[-1] += [f"{found[measure]:.3f}" if found[measure] else "", str(found.get(f"{measure}_ratio", ""))]
    print_table([f"Step on {engine}", "System", *(cell for title in titles for cell in (title, "Ratio"))], rows)


def main(arguments: Sequence[str] | None = None) -> None:
    parser, names = parser_for(__doc__), comma_separated(str)
    add = parser.add_argument
    add("--systems", type=names, default=SYSTEMS, help="default: %(default)s")
    add("--steps", type=names, default=",".join(STEPS), help="default: all")
    add("--rows", type=int, default=50_000, help="of the large table (default: %(default)s)")
    add("--tables", type=int, default=20, help="other tables in the database (default: %(default)s)")
    add("--models", type=int, default=300, help="of the app with many models (default: %(default)s)")
    add("--rounds", type=int, default=5, help="default: %(default)s")
    add("--json", action="store_true", help="print the result as a JSON object")
    options = parser.parse_args(arguments)
    if unknown := set(options.steps) - set(STEPS):
        parser.error(f"there is no step named {min(unknown)}; choose from {', '.join(STEPS)}")

    tell(describe_machine())
    engines: dict[str, list[str]] = {}
    for name in options.systems:
        engines.setdefault("SQLite" if "sqlite" in name.partition("@")[0] else "PostgreSQL", []).append(name)
    results = {engine: compare(systems, options) for engine, systems in engines.items()}
    if options.json:
        print(json.dumps(results))
    else:
        for engine, of_engine in results.items():
            show(engine, of_engine)


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # so that the temporary directory is removed
    main()
