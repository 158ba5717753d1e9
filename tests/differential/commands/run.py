"""Plays rounds on a cluster of real processes, then on Django's own backend, and compares the two."""

import json
import os
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path

from tests.hosts import TIMEOUT, HostCluster
from tests.processes.postgresql_databases import node_databases

ENGINES = ("sqlite3", "postgresql")


@dataclass
class Project:
    engine: str
    directory: Path  # also on the hosts' PYTHONPATH
    hosts: int = 3
    settings_module: str = "tests.differential.commands.settings"
    new_apps: list[str] = field(default_factory=list)  # whose migrations have yet to be made
    is_beside_default: bool = False  # whether raftlog's side replicates a second alias

    def alias(self, is_replicated):
        return "replicated" if is_replicated and self.is_beside_default else "default"


@dataclass
class Played:
    found: dict  # the outcomes, rows and hooks, by name
    transactions: dict  # call -> the transaction of its last attempt, in the order of those attempts

    def shares_transaction(self, call):
        return list(self.transactions.values()).count(self.transactions[call]) > 1


def compare(project, rounds):
    """Return a text for each difference, and what was played on raftlog."""
    ours = play(project, rounds, is_replicated=True)
    # Concurrent calls may run in any order, so the stock side follows the one that the leader has chosen.
    order = {name: position for position, name in enumerate(ours.transactions)}
    ordered = [each | {"together": sorted(each["together"], key=lambda call: order.get(call[0], 0))} for each in rounds]
    stock = play(project, ordered, is_replicated=False)
    steps = {name: steps for each in rounds for name, _, steps in each["alone"] + each["together"]}
    differences = [
        f"{name}: {steps.get(name.removesuffix(', hooks').removesuffix(', result'), '')}\n"
        f"  stock:   {stock.found.get(name)}\n  raftlog: {ours.found.get(name)}"
        for name in stock.found | ours.found
        if stock.found.get(name) != ours.found.get(name)
    ]
    return differences, ours


def play(project, rounds, *, is_replicated):
    directory = project.directory / ("on-raftlog" if is_replicated else "on-stock")
    directory.mkdir()
    (directory / "rounds.json").write_text(json.dumps(rounds))
    with ExitStack() as stack:
        cluster = _prepare_hosts(project, directory, stack, is_replicated)
        host = cluster["a"]
        if is_replicated:
            if project.new_apps:
                host.manage("makemigrations", *project.new_apps)
            cluster.begin("--run-syncdb", f"--database={project.alias(is_replicated)}")
            host = (cluster.followers or [host])[0]
        else:
            host.manage("migrate", "--run-syncdb")
        code = f"from tests.differential.commands.player import main; main({str(directory)!r})"
        host.manage("shell", "-c", code, timeout=TIMEOUT + 10 * len(rounds))
        if is_replicated:
            host.manage("raft", "check-replicas")  # fails unless all hosts have the same rows
            cluster.leader.stop()  # waits for the remaining hooks
    return _read(directory)


def _prepare_hosts(project, directory, stack, is_replicated):
    environment = {
        "TEST_ENGINE": f"{'raftlog' if is_replicated else 'django.db'}.backends.{project.engine}",
        "TEST_ALIAS": project.alias(is_replicated),
        "TEST_JOURNAL": str(directory / "journal"),
    }
    if project.engine == "postgresql":
        server, prefix = stack.enter_context(node_databases())
        environment |= {"TEST_POSTGRESQL": json.dumps(server), "TEST_POSTGRESQL_PREFIX": prefix}
    cluster = HostCluster(
        project.hosts,
        directory,
        settings_module=project.settings_module,
        options={"ELECTION_TIMEOUT": 2.0},  # a failover on a busy machine would end the ordinary transaction
        environment=environment,
    )
    for host in stack.enter_context(cluster):
        host.directory.mkdir()
        host.environment["PYTHONPATH"] += f"{os.pathsep}{project.directory}"
    return cluster


def _read(directory):
    played = Played(json.loads((directory / "found.json").read_text()), {})
    for kind, name, value in map(json.loads, (directory / "journal").read_text().splitlines()):
        if kind == "hook":
            played.found.setdefault(f"{name}, hooks", []).append(value)
        elif kind == "return":
            played.found[f"{name}, result"] = value
        else:
            played.found.pop(f"{name}, result", None)  # of an earlier attempt
            played.transactions.pop(name, None)
            played.transactions[name] = value
    return played
