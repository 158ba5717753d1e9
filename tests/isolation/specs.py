"""Parses PostgreSQL's isolation specs. None of their text is kept in this repository."""

import random
import re
from dataclasses import dataclass, field

SPEC_TOKEN = re.compile(r'\s+|#[^\n]*|(\{.*?\}|"(?:[^"]|"")*"|\w+|[(),*])', re.S)
SQL_TOKEN = re.compile(r"""--[^\n]*|/\*.*?\*/|(\$\w*\$).*?\1|'[^']*'|"[^"]*"|\w+|\S""", re.S)
CONTROL = re.compile(r"(BEGIN|START|COMMIT|END|ABORT|ROLLBACK|PREPARE\s+TRANSACTION)\b", re.I)
ROLE = re.compile(r"(CREATE|DROP|ALTER)\s+(ROLE|USER)\b", re.I)


@dataclass
class Spec:
    name: str
    setups: list = field(default_factory=list)
    teardown: str = ""
    sessions: list = field(default_factory=list)  # {"name", "setup", "teardown", "steps"}
    steps: dict = field(default_factory=dict)  # name -> (number of its session, SQL)
    permutations: list = field(default_factory=list)  # lists of (step, whether it may or may not be seen waiting)


def parse(path):
    words = [match[1] for match in SPEC_TOKEN.finditer(path.read_text()) if match[1]][::-1]
    spec = Spec(path.stem)
    name, block = lambda: words.pop().strip('"'), lambda: words.pop()[1:-1].strip()
    while words:
        word = words.pop()
        if word in ("setup", "teardown") and spec.sessions:
            spec.sessions[-1][word] = block()
        elif word == "setup":
            spec.setups.append(block())
        elif word == "teardown":
            spec.teardown = block()
        elif word == "session":
            spec.sessions.append({"name": name(), "setup": "", "teardown": "", "steps": []})
        elif word == "step":
            spec.sessions[-1]["steps"].append(step := name())
            spec.steps[step] = len(spec.sessions) - 1, block()
        elif word == "permutation":
            spec.permutations.append([])
        elif word == "(":  # markers that keep the expected output stable. Only * matters here
            markers = list(iter(words.pop, ")"))
            spec.permutations[-1][-1] = spec.permutations[-1][-1][0], "*" in markers
        else:
            spec.permutations[-1].append((word.strip('"'), False))
    return spec


def chosen(spec, count, seed):
    """At most `count` permutations, by their numbers. Without a list, the sessions' steps are interleaved at random."""
    chance, found = random.Random(f"{seed} {spec.name}"), spec.permutations
    if found:
        return {n + 1: found[n] for n in sorted(chance.sample(range(len(found)), min(count, len(found))))}
    found, turns = [], [n for n, session in enumerate(spec.sessions) for _ in session["steps"]]
    for _ in range(count * 20):
        chance.shuffle(turns)
        left = [iter(session["steps"]) for session in spec.sessions]
        if (order := [(next(left[n]), False) for n in turns]) not in found:
            found.append(order)
    return dict(enumerate(found[:count], 1))


def statements(sql):
    found, start, depth = [], None, 0
    for token in SQL_TOKEN.finditer(sql + "\n;"):
        depth += {"(": 1, ")": -1}.get(token[0], 0)
        if token[0] == ";" and not depth:
            found += [] if start is None else [sql[start : token.start()].strip()]
            start = None
        elif start is None and not token[0].startswith(("--", "/*")):
            start = token.start()
    return found


def texts(sql):
    parts = statements(sql)
    return parts if any(CONTROL.match(part) for part in parts) else [sql] if parts else []
