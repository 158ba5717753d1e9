"""Compares generated views beside `default` with the same views on one stock database."""

import argparse
import json
import sys
import tempfile
from pathlib import Path

from tests.differential.views.run import ENGINES, compare, migrated_host


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.differential.views", description=__doc__)
    parser.add_argument("--seeds", default="0-9", help="one seed, or FIRST-LAST (default: %(default)s)")
    parser.add_argument("--engine", choices=ENGINES, default=ENGINES[0])
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    first, _, last = options.seeds.partition("-")
    with (
        tempfile.TemporaryDirectory(prefix="views") as directory,
        migrated_host(options.engine, Path(directory)) as host,
    ):
        outcomes, differences = compare(host, range(int(first), int(last or first) + 1))
    if options.json:
        print(json.dumps({"outcomes": outcomes, "differences": differences}))
    else:
        print(*differences, f"{outcomes}: {len(differences)} differences", sep="\n")
    return int(bool(differences))


if __name__ == "__main__":
    sys.exit(main())
