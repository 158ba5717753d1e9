"""Compares generated commands with the same functions in atomic() on Django's own backend."""

import argparse
import json
import sys
import tempfile
from pathlib import Path

from tests.differential.commands.programs import generate
from tests.differential.commands.run import ENGINES, Project, compare


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.differential.commands", description=__doc__)
    parser.add_argument("--seeds", default="0-9", help="one seed, or FIRST-LAST (default: %(default)s)")
    parser.add_argument("--engine", choices=ENGINES, default=ENGINES[0])
    parser.add_argument("--beside-default", action="store_true", help="replicate a second alias, with the router")
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    first, _, last = options.seeds.partition("-")
    rounds = [each for seed in range(int(first), int(last or first) + 1) for each in generate(seed, options.engine)]
    with tempfile.TemporaryDirectory(prefix="commands") as directory:
        project = Project(options.engine, Path(directory), is_beside_default=options.beside_default)
        differences, ours = compare(project, rounds)
    calls, grouped = len(ours.transactions), sum(map(ours.shares_transaction, ours.transactions))
    if options.json:
        print(json.dumps({"calls": calls, "in_groups": grouped, "differences": differences}))
    else:
        print(*differences, f"{calls} calls, {grouped} of them in groups: {len(differences)} differences", sep="\n")
    return int(bool(differences))


if __name__ == "__main__":
    sys.exit(main())
