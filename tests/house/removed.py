"""`python -m tests.house.removed` follows each test of commit BEFORE to the working tree, and counts what became of it.

A test has kept its name, or was renamed, or stands in tests/REMOVED.md. The command prints any other, and then fails.
With `-v` it prints the new names, too. It needs the whole history of git, so it is run by hand.
"""

import ast
import re
import subprocess
import sys
from collections import Counter, defaultdict
from functools import cache, partial
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).parents[2]
BEFORE = "945bff32"
# A commit renames a test if it adds one that has this share of the same pairs of words.
ALIKE = 0.5


class Test(NamedTuple):
    path: str
    name: str
    text: str


def git(*arguments: str) -> str:
    return subprocess.run(["git", *arguments], cwd=ROOT, check=True, capture_output=True, text=True).stdout


def tests_in(path: str, source: str) -> list[Test]:
    lines = source.split("\n")
    return [
        Test(path, node.name, "\n".join(lines[node.lineno - 1 : node.end_lineno]))
        for top in ast.parse(source).body
        for node in (top.body if isinstance(top, ast.ClassDef) else [top])
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) and node.name.startswith("test_")
    ]


@cache
def tests_at(commit: str, path: str) -> list[Test]:
    return tests_in(path, git("show", f"{commit}:{path}"))


@cache
def pairs_of_words(test: Test) -> set[tuple[str, str]]:
    return set(pairwise(re.findall(r"[^\W_]+", test.text)))


def likeness(*tests: Test) -> float:
    one, other = map(pairs_of_words, tests)
    return 2 * len(one & other) / (len(one) + len(other))


@cache
def history() -> dict[str, dict[str, dict[str, list[str]]]]:
    """For each commit, newest first: the tests that it removes ("-") and adds ("+"), as paths by name."""
    commits = defaultdict(lambda: {"-": {}, "+": {}})
    paths = {}
    for line in git("log", "-p", "-U0", "--no-prefix", "--format=commit %h", f"{BEFORE}..", "--", "tests").split("\n"):
        if line.startswith("commit "):
            commit = line.split()[1]
        elif line.startswith(("--- tests/", "+++ tests/")):
            paths[line[0]] = line[4:]
        elif found := re.match(r"([-+]) *(?:async )?def (test_\w+)", line):
            commits[commit][found[1]].setdefault(found[2], []).append(paths[found[1]])
    return commits


def named(name: str, commit: str, paths: list[str]) -> list[Test]:
    return [test for path in paths for test in tests_at(commit, path) if test.name == name]


@cache
def added_by(commit: str) -> list[Test]:
    removed, added = history()[commit].values()
    return [test for name in added if name not in removed for test in named(name, commit, added[name])]


def later_names(test: Test, seen: tuple[str, ...] = ()) -> list[str]:
    """The names that commits have given to this test. `seen` has its earlier names, to which a revert leads back."""
    names = []
    for commit, change in history().items():
        if test.name not in change["+"]:
            for old in named(test.name, f"{commit}^", change["-"].get(test.name, [])):
                new = max(added_by(commit), key=partial(likeness, old), default=None)
                if new and new.name not in seen and likeness(old, new) >= ALIKE:
                    names += [new.name, *later_names(new, (*seen, test.name))]
    return names


def fates(before: list[Test], today: list[Test], listed: set[str]) -> dict[Test, tuple[str, str]]:
    """The fate of each test, and its new name. One test of today stands for only one earlier test."""
    result = {test: ("listed", "") for test in before if test.name in listed or test.path in listed}
    free = defaultdict(list)  # name -> tests of today that stand for no test yet
    for test in today:
        free[test.name].append(test)
    for fate, names_of in (("same name", lambda test: [test.name]), ("renamed", later_names)):
        pairs = [(old, new) for old in before if old not in result for name in names_of(old) for new in free[name]]
        for old, new in sorted(pairs, key=lambda pair: -likeness(*pair)):
            if old not in result and new in free[new.name]:
                free[new.name].remove(new)
                result[old] = (fate, new.name)
    return {test: result.get(test, ("missing", "")) for test in before}


def main() -> int:
    paths = re.findall(r"(?m)^.*/test_\w+\.py$", git("ls-tree", "-r", "--name-only", BEFORE, "tests"))
    before = [test for path in paths for test in tests_at(BEFORE, path)]
    today = [test for path in ROOT.glob("tests/**/test_*.py") for test in tests_in(str(path), path.read_text())]
    page = (ROOT / "tests/REMOVED.md").read_text()
    result = fates(before, today, listed=set(re.findall(r"(?m)^- `(\S+)`", page)))
    for test, (fate, name) in result.items():
        if fate == "missing" or (fate == "renamed" and "-v" in sys.argv):
            print(f"{fate}: {test.path}::{test.name} {name}".strip())
    # Each test that the list names, other than at the start of an item, is a successor.
    gone = set(re.findall(r"(?m)(?<!^- )`(test_\w+)`", page)) - {test.name for test in today}
    for name in sorted(gone):
        print(f"tests/REMOVED.md names the successor {name}, which is gone. Name the present one.")
    counts = Counter(fate for fate, _ in result.values())
    summary = ", ".join(f"{counts[fate]} {fate}" for fate in ("same name", "renamed", "listed", "missing"))
    print(f"{len(before)} test functions at {BEFORE}: {summary}. Today there are {len(today)}.")
    return 1 if counts["missing"] or gone else 0


if __name__ == "__main__":
    sys.exit(main())
