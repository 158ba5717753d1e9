"""One run of an application's script, and what is checked afterwards."""

import re
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace

from raftlog.exceptions import RaftlogError
from tests.applications.application import Application
from tests.applications.client import Client, Record, RequestFailed, WrongResponse
from tests.applications.hosts import CLIENTS, Hosts
from tests.waiting import wait_until

WAIT_TIMEOUT = 900  # seconds


@dataclass
class Result:
    requests: int
    failed: list[str]  # requests
    exceptions: list[str]  # that views raised
    worker_restarts: int
    acknowledged: int  # writes
    lost: list[str]  # acknowledged, but missing on a host
    violations: list[str]  # wrong responses, duplicates, broken invariants and hosts that differ

    def problems(self, application: Application, *, killed: bool) -> list[str]:
        """Everything that must not have happened. Requests and workers may fail only if a node was killed."""
        found = list(self.violations)
        if self.lost:
            found.append(f"{len(self.lost)} acknowledged write{'s' * (len(self.lost) > 1)} lost")
        if not self.acknowledged:
            found.append("nothing was acknowledged")
        if not killed:
            locked = sum("database is locked" in exception for exception in self.exceptions)
            if len(self.failed) > locked * application.may_be_locked:
                found.append("requests failed")
            if self.worker_restarts:
                found.append("a worker exited")
        return found

    def unexpected_problems(self, application: Application, *, killed: bool) -> list[str]:
        lost = [name for name in self.lost if not (killed and re.fullmatch(application.known_losses, name))]
        return replace(self, lost=lost).problems(application, killed=killed)


def run(hosts: Hosts, rounds: int, *, kill: bool) -> Result:
    application, record = hosts.application, Record()
    finished: list[str] = []

    def use(number: int) -> None:
        client = Client(number, hosts.ports, record)
        for name in (f"{'k' if kill else 'c'}{number}r{each:03}" for each in range(rounds)):
            try:
                application.visit(client, name)
            except RequestFailed as error:
                record.failed.append(str(error))
            except WrongResponse as error:
                record.wrong.append(str(error))
            finished.append(name)

    def wait_for_rounds(count: int) -> None:
        def reached() -> bool:
            hosts.supervise()
            for client in clients:
                if client.done():
                    client.result()  # raises what a script raised
            return len(finished) >= count

        wait_until(reached, f"{count} rounds", WAIT_TIMEOUT)

    hosts.clear_counts()
    with ThreadPoolExecutor(CLIENTS) as pool:
        clients = [pool.submit(use, number) for number in range(CLIENTS)]
        if kill:
            wait_for_rounds(CLIENTS * rounds // 3)
            leader = hosts.cluster.wait_for_leader(60)
            hosts.cluster[leader].kill()
            hosts.cluster.wait_for_leader(60, other_than=[leader])
            hosts.cluster[leader].start()
        wait_for_rounds(CLIENTS * rounds)
    wait_until(hosts.are_idle, "the workers have finished", WAIT_TIMEOUT)
    return examine(hosts, record, killed=kill)


def examine(hosts: Hosts, record: Record, *, killed: bool) -> Result:
    application = hosts.application
    invariants = {**application.invariants, **({} if killed else application.invariants_without_failures)}
    record.count_as_failed(hosts.unsaved_sessions())
    violations, lost = set(record.wrong), set()
    if hosts.replicated:
        hosts.cluster.wait_all_applied(120)
        try:
            hosts.cluster["a"].manage("raft", "check-replicas", timeout=300)
        except RaftlogError as error:
            violations.add(f"hosts are not identical: {error}")
    for host in hosts.cluster:
        with hosts.database(host.node_id) as database:
            stored = Counter(name for (name,) in database.execute(application.stored))
            lost |= set(record.acknowledged) - set(stored)
            violations |= {f"{name} is stored {count} times" for name, count in stored.items() if count > 1}
            violations |= {what for what, query in invariants.items() if database.execute(query).fetchall()}
    return Result(
        requests=len(record.requests),
        failed=record.failed,
        exceptions=hosts.exceptions(),
        worker_restarts=hosts.worker_restarts,
        acknowledged=len(record.acknowledged),
        lost=sorted(lost),
        violations=sorted(violations),
    )
