"""Runs PostgreSQL's own isolation specs through Django's cursor: on one stock database, and on three raftlog hosts.

Session n of a spec is a process on host n mod 3. Compared for each step: rows, row counts, SQLSTATE, and after which
step it ended. Compared before each teardown: the notifications that each session got, and the tables of each host with
those of the other hosts and of the control. After each spec, every host must accept a write, and `raft check-replicas`
must pass. Notices are recorded, and do not count.

On both sides, a block with BEGIN, COMMIT or the like is sent one statement at a time, each permutation gets new
connections, and the setup's statements on roles go straight to each server. A value that differs between two runs of
the control (a pid, an xid) does not count. A permutation that differs is run again with a pause after each step until
all hosts have caught up. If it then agrees, it is marked "stale".
"""

import argparse
import json
import signal
import sys
import tempfile
import time
from pathlib import Path

import psycopg

from tests.debian_source import POSTGRESQL, fetch
from tests.isolation.compare import judge
from tests.isolation.expected import expected_outcome, is_expected
from tests.isolation.sides import Broken, Side
from tests.isolation.specs import chosen, parse

WORST_FIRST = ("broken", "hangs", "differs", "refused", "stale", "agrees", "no control")


def run_spec(spec, options, stock, cluster):
    runs, broken = [], None
    try:
        for number, order in chosen(spec, options.permutations, options.seed).items():
            if options.only and number not in options.only:
                continue
            runs.append(
                {"number": number, "order": " ".join(name for name, _ in order), "outcome": "broken", "differences": []}
            )
            outcomes = [each["outcome"] for each in runs]
            runs[-1].update(judge(spec, order, stock, cluster, may_repeat=outcomes.count("differs") < options.repeats))
            if runs[-1].get("raftlog", {}).get("setup") or ("hangs" in outcomes and runs[-1]["outcome"] == "hangs"):
                break
        cluster.check()
    except (Broken, psycopg.Error) as error:
        broken = {"error": str(error), "logs": {host: cluster.hosts[host].output() for host in "abc"}}
        stock.start_over()
        cluster.start_over()
    outcome = "broken" if broken else min((each["outcome"] for each in runs), key=WORST_FIRST.index)
    return {"outcome": outcome, "broken": broken, "permutations": runs}


def main():
    parser = argparse.ArgumentParser(
        "python -m tests.isolation", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--specs", type=Path, help="the directory of the .spec files (default: from apt-get source)")
    parser.add_argument("names", nargs="*", help="only these specs")
    parser.add_argument(
        "--json",
        type=Path,
        metavar="FILE",
        help="write all that was seen there, after each spec (it has the specs' SQL)",
    )
    parser.add_argument("--one-host", action="store_true", help="put all sessions on host a")
    parser.add_argument("--permutations", type=int, default=2, help="at most so many of each spec (default: 2)")
    parser.add_argument("--only", type=int, nargs="+", metavar="N", help="only the permutations with these numbers")
    parser.add_argument(
        "--repeats", type=int, default=1, help="stop looking for stale reads after so many other differences in a spec"
    )
    parser.add_argument("--seed", default="4")
    options = parser.parse_intermixed_args()
    with tempfile.TemporaryDirectory() as directory:
        source = options.specs or fetch(Path(directory), POSTGRESQL, "src/test/isolation/specs")
        specs = [
            parse(path) for path in [source / f"{name}.spec" for name in options.names] or sorted(source.glob("*.spec"))
        ]
    results = {}
    with Side(False) as stock, Side(True, options.one_host) as cluster:
        for spec in specs:
            began = time.monotonic()
            result = results[spec.name] = run_spec(spec, options, stock, cluster)
            runs = result["permutations"]
            agreeing = sum(each["outcome"] == "agrees" for each in runs)
            print(
                f"{result['outcome']:10} {spec.name}: {agreeing} of {len(runs)} permutations agree, "
                f"{time.monotonic() - began:.0f} s"
            )
            for run in [each for each in runs if each["differences"]][:2]:
                first = (run.get("settled") or run["differences"])[0]
                print(f"           {run['number']}, {first['at']}: stock {first['stock']} | raftlog {first['raftlog']}")
            if result["broken"]:
                print(f"           {result['broken']['error'][:600]}")
            if options.json:
                options.json.write_text(json.dumps(results))
    outcomes = [each["outcome"] for each in results.values()]
    print(", ".join(f"{outcome}: {outcomes.count(outcome)}" for outcome in WORST_FIRST if outcome in outcomes))
    print(f"{outcomes.count('agrees')} of {len(outcomes)} specs agree")
    surprises = [name for name, result in results.items() if not is_expected(name, result["outcome"])]
    for name in surprises:
        print(f"{name}: {results[name]['outcome']}, but tests/isolation/expected.py has: {expected_outcome(name)}")
    return int(bool(surprises) or not results)


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # so that the servers end
    sys.exit(main())
