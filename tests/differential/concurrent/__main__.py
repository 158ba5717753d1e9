"""Runs interleaved clients on one stock database and on three hosts with raftlog, and compares what they see."""

import argparse
import os
import sys
import time
from contextlib import nullcontext
from functools import partial

import django

COMMAND = "python -m tests.differential.concurrent"


def main() -> int:
    os.environ.setdefault("DJANGO_SETTINGS_MODULE", "tests.settings")
    django.setup()
    from tests.differential.concurrent.play import Hang
    from tests.differential.concurrent.postgresql import engine as postgresql
    from tests.differential.concurrent.run import run_steps
    from tests.differential.concurrent.sqlite.engine import opened
    from tests.differential.concurrent.sqlite.switches import SWITCHES
    from tests.differential.shrinking import shrink

    parser = argparse.ArgumentParser(prog=COMMAND, description=__doc__)
    parser.add_argument("--engine", choices=("sqlite3", "postgresql"), default="sqlite3")
    parser.add_argument("--seeds", default="0-99", help="A-B, both included, or one (default: 0-99)")
    parser.add_argument("--whole", action="store_true", help="print the story of a difference without shortening it")
    parser.add_argument(
        "--without", choices=SWITCHES, help="SQLite: turn a promise off; stop at the first seed that notices"
    )
    options = parser.parse_args()
    first, _, last = options.seeds.partition("-")
    seeds = range(int(first), int(last or first) + 1)
    replay = f"{COMMAND} --engine {options.engine}" + (f" --without {options.without}" if options.without else "")
    failures, documented, began = 0, [], time.monotonic()
    is_sqlite = options.engine == "sqlite3"
    switch = SWITCHES[options.without] if options.without else nullcontext
    with opened() if is_sqlite else postgresql.opened() as engine, switch():
        compare = partial(run_steps, engine) if is_sqlite else engine.compare
        for seed in seeds:
            print(f"seed {seed}", end="\r", file=sys.stderr, flush=True)
            try:
                found = compare(engine.program(seed))
                if found is not None and is_sqlite and not options.whole:
                    found = shrink(found, compare)
            except Hang as hang:
                print(f"=== {replay} --seeds {seed} ===\n{hang}", flush=True)
                return 1
            if found is not None and found.kind == postgresql.DOCUMENTED:
                documented.append(seed)
            elif found is not None:
                failures += 1
                print(f"=== {replay} --seeds {seed} ===\n{found}\n", flush=True)
                if options.without:
                    break
    print(f"{seed - seeds[0] + 1} seeds in {time.monotonic() - began:.0f} s, {failures} with a difference")
    if documented:
        print(f"These other seeds ended at a difference that docs/compatibility.md lists: {documented}")
    return failures > 0


if __name__ == "__main__":
    sys.exit(main())
