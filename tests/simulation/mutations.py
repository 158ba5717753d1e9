"""Known bugs of Raft implementations, and the first seed with which the simulation finds each.

- `python -m tests.simulation.mutations` lists each bug with its recorded first seed.
- `python -m tests.simulation.mutations --search` looks for the first seeds, and records them.
- `python -m tests.simulation.mutations --renew` does so only for the bugs that their recorded seed no longer finds.
- `python -m tests.simulation --seeds 0-199 --mutation NAME` runs the simulation with a bug.

`first_seeds.json` has the nodes, the first seed and the violated invariant of each mutation. `.ci/long
planted-bugs` replays those runs.
"""

import argparse
import json
import logging
import sys
from pathlib import Path
from typing import Any, Final, TextIO

from tests.simulation import (
    known_bugs,  # noqa: F401  (these modules fill the registry)
    known_bugs_of_change,  # noqa: F401
    known_bugs_of_clocks,  # noqa: F401
    known_bugs_of_learners,  # noqa: F401
    known_bugs_of_leases,  # noqa: F401
)
from tests.simulation.mutation import MUTATIONS, Mutation, mutated
from tests.simulation.simulation import Options, simulate
from tests.simulation.sql import known_bugs as sql_known_bugs  # noqa: F401
from tests.simulation.sql import known_bugs_of_commands, known_bugs_of_one_database  # noqa: F401

__all__ = ["MAX_SEEDS", "MUTATIONS", "first_seed", "mutated", "options_of", "recorded"]

FIRST_SEEDS: Final = Path(__file__).with_name("first_seeds.json")
MAX_SEEDS: Final = 300
LONG: Final = 6000  # events


def in_order() -> list[Mutation]:
    """The mutations as they are defined, workload by workload, whichever module was imported first."""
    return sorted(MUTATIONS.values(), key=lambda each: (each.workload, each.patches.__module__))


def recorded() -> dict[str, dict[str, Any]]:
    """name -> {"seed", "nodes", "events", "invariant", "step"}, as the last search found them."""
    found: dict[str, dict[str, Any]] = json.loads(FIRST_SEEDS.read_text(encoding="utf-8"))
    return found


def options_of(name: str, seed: int, nodes: int, events: int) -> Options:
    bug = MUTATIONS[name]
    return Options(
        seed, nodes, events, workload=bug.workload, leases=bug.leases, fault=bug.fault, learners=bug.learners
    )


def is_still_found(name: str, entry: dict[str, Any]) -> bool:
    """Whether the run that `entry` records finds the bug. Any change of the protocol changes the runs."""
    with mutated(name):
        return bool(simulate(options_of(name, entry["seed"], entry["nodes"], entry["events"])).violation)


def first_seed(name: str, max_seeds: int = MAX_SEEDS) -> dict[str, Any] | None:
    """The first seed whose simulation finds the mutation, of 5 nodes, else of 3, else in longer runs; None: none.

    On SQLite, 3 nodes only: what happens there happens between few as well.
    """
    workload = MUTATIONS[name].workload
    with mutated(name):
        for nodes, events in ((5, 2000), (3, 2000), (5, LONG), (3, LONG)) if workload == "kv" else ((3, 2000),):
            for seed in range(max_seeds):
                report = simulate(options_of(name, seed, nodes, events))
                if report.violation:
                    found = {"seed": seed, "nodes": nodes, "events": events}
                    return {**found, "invariant": report.invariant, "step": report.steps}
    return None


def record(found: dict[str, dict[str, Any]]) -> None:
    kept = [f" {json.dumps(each.name)}: {json.dumps(found[each.name])}" for each in in_order() if each.name in found]
    FIRST_SEEDS.write_text("{\n" + ",\n".join(kept) + "\n}\n", encoding="utf-8")


def main(arguments: list[str] | None = None, out: TextIO = sys.stdout) -> int:
    """Exit code 1 where a search did not find a mutation."""
    parser = argparse.ArgumentParser(prog="python -m tests.simulation.mutations", description=__doc__.split("\n")[0])
    parser.add_argument(
        "--search", action="store_true", help=f"find and record the first seed of each, up to {MAX_SEEDS}"
    )
    parser.add_argument("--renew", action="store_true", help="like --search, but keep the seeds that still work")
    parser.add_argument("names", nargs="*", help="only these")
    options = parser.parse_args(arguments)
    found = recorded() if FIRST_SEEDS.exists() else {}
    missing = 0
    for name in options.names or MUTATIONS:
        if options.search or (options.renew and not (name in found and is_still_found(name, found[name]))):
            result = first_seed(name)
            found.pop(name, None)
            if result is None:
                missing += 1
            else:
                found[name] = result
            record(found)  # at once, because a search can take minutes
        entry = found.get(name)
        where = f"seed {entry['seed']}, step {entry['step']}: {entry['invariant']}" if entry else "not found"
        out.write(f"{name:34} {where:50} {MUTATIONS[name].bug}\n")
        out.flush()
    return 1 if missing else 0


if __name__ == "__main__":
    logging.getLogger("raftlog").setLevel(logging.CRITICAL)  # the nodes' errors are expected
    sys.exit(main())
