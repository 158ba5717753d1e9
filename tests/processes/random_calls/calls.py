"""Makes random calls, and compares history() with them. This runs in a host's shell."""

import json
import random
from contextlib import suppress

import raftlog
from raftlog.exceptions import CommandFailed
from tests.processes.random_calls.commands import COMMANDS, SECRET, Refused

MARK = "carried"  # begins every text, so that one search finds any of them
NOT_STORED = "<not stored>"


def text(rng):
    return f"{MARK}{rng.randbytes(8).hex()}{rng.choice(['', ' é', '"', '%s'])}"


def value(rng, depth=0):
    """Return a random value, and what history() must have of it as part of an argument."""
    match rng.choice(["text", "bytes", "number", *(["list", "dict", "dict", "json"] if depth < 3 else [])]):
        case "list":
            pairs = [value(rng, depth + 1) for _ in range(rng.randrange(4))]
            return [given for given, _ in pairs], [kept for _, kept in pairs]
        case "dict":
            pairs = {key: under_key(rng, key, depth) for key in rng.sample([*COMMANDS, text(rng)], rng.randrange(4))}
            return {key: given for key, (given, _) in pairs.items()}, {key: kept for key, (_, kept) in pairs.items()}
        case "json":
            key, given = rng.choice(list(COMMANDS)), text(rng)
            kept = NOT_STORED if is_password(key) else given
            return json.dumps([{key: given}]), json.dumps([{key: kept}])
        case kind:
            given = {"text": text(rng), "bytes": text(rng).encode(), "number": rng.randrange(10_000)}[kind]
            return given, given


def is_password(key):
    return key.endswith(("password", "passphrase"))


def under_key(rng, key, depth):
    if is_password(key):
        return rng.choice([(text(rng), NOT_STORED), (8, 8)])
    return value(rng, depth + 1)


def make(seed, count):
    rng, expected = random.Random(seed), []
    for _ in range(count):
        name = rng.choice(list(COMMANDS))
        given, kept = under_key(rng, name, 0)
        if name in SECRET and isinstance(given, str | bytes):
            kept = NOT_STORED
        how, (outcome, kept_outcome) = rng.choice(["return", "refuse", "crash"]), value(rng)
        command = COMMANDS[name].using(idempotency_key=text(rng), idempotency_scope=text(rng))
        for _ in range(2 if how == "return" else 1):  # history() leaves a repeat out
            with suppress(Refused, CommandFailed):
                assert command.propose(given, (how, outcome)) == outcome
        expected.append(({name: kept, "ending": (how, kept_outcome)}, how, outcome))

        keyed = raftlog.idempotent(text(rng), scope=text(rng))(lambda given, outcome=outcome: outcome)
        assert [keyed(given), keyed(given)] == [outcome] * 2

    for call, (arguments, how, outcome) in zip(raftlog.history(commands=COMMANDS.values()), expected, strict=True):
        assert call.arguments == arguments, (call.arguments, arguments)
        if how == "return":
            assert call.result == outcome
        elif how == "refuse":
            assert call.error.details == outcome
        else:
            assert str(outcome)[:1000] in str(call.error)
