"""The differential test: runs generated Django projects on Django's own backends and on raftlog, and compares."""

import argparse
import faulthandler
import os
import sys
import time
from contextlib import nullcontext

import django

LONGEST = 300  # seconds for one seed and for making its program smaller; a longer run hangs


def run_beside_writers(seeds: range, *, is_whole: bool) -> int:
    from tests.differential.beside_writers import HOSTS, run_seed
    from tests.differential.run import run_steps
    from tests.differential.shrinking import shrink

    migrations = failures = 0
    for seed in seeds:
        found, applied = run_seed(seed)
        migrations += applied
        print(f"seed {seed}: {migrations} migrations so far", end="\r", file=sys.stderr, flush=True)
        if found is not None:
            failures += 1
            smallest = found if is_whole else shrink(found, lambda steps: run_steps("postgresql", steps, HOSTS))
            print(f"=== seed {seed} ===\n{smallest}\n", flush=True)
    print(f"{migrations} migrations were applied beside writers, and {failures} of {len(seeds)} seeds have failed")
    return failures > 0


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.differential", description=__doc__)
    parser.add_argument("--seeds", default="0-99", help="A-B, both included, or one (default: 0-99)")
    parser.add_argument("--engine", choices=["sqlite3", "postgresql"], action="append", help="default: both")
    parser.add_argument(
        "--whole", action="store_true", help="print the program of a failure as it was, not made smaller"
    )
    parser.add_argument(
        "--fault", metavar="NAME", help="put back a fault of faults.py; stop at the first seed finding it"
    )
    parser.add_argument(
        "--large", action="store_true", help="treat nearly every statement, table and transaction as large"
    )
    parser.add_argument(
        "--beside-writers",
        action="store_true",
        help="on PostgreSQL, run migrations while a writer on each host commits",
    )
    options = parser.parse_args()
    first, _, last = options.seeds.partition("-")
    os.environ.setdefault("DJANGO_SETTINGS_MODULE", "tests.settings")
    django.setup()
    from tests.backends.sizes import low_thresholds
    from tests.differential.faults import FAULTS, put_back
    from tests.differential.run import run_seed, run_steps
    from tests.differential.shrinking import shrink

    if options.fault and options.fault not in FAULTS:
        parser.error(f"--fault {options.fault}: there are {', '.join(FAULTS)}")
    if options.beside_writers:
        return run_beside_writers(range(int(first), int(last or first) + 1), is_whole=options.whole)
    failures = 0
    for engine in options.engine or ["sqlite3", "postgresql"]:
        began = time.monotonic()
        seeds = range(int(first), int(last or first) + 1)
        for seed in seeds:
            print(f"{engine}, seed {seed}", end="\r", file=sys.stderr, flush=True)
            faulthandler.dump_traceback_later(LONGEST, exit=True)  # even if a thread holds the interpreter's lock
            with (
                put_back(options.fault) if options.fault else nullcontext(),
                low_thresholds() if options.large else nullcontext(),
            ):
                found = run_seed(engine, seed)
                if found is not None and not options.whole:
                    found = shrink(found, lambda steps, engine=engine: run_steps(engine, steps))
            faulthandler.cancel_dump_traceback_later()
            if found is not None:
                failures += 1
                print(f"=== {engine}, seed {seed} ===\n{found}\n", flush=True)
                if options.fault:
                    break
        print(f"{engine}: {seed - seeds[0] + 1} seeds in {time.monotonic() - began:.0f} s", flush=True)
    return failures > 0


if __name__ == "__main__":
    sys.exit(main())
