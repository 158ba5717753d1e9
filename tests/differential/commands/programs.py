"""Generates rounds of calls, whose results depend on the order of the calls but not on their timing.

A round is a dictionary, and a call is [name, event, steps]:

    method: How the calls are made: "propose", "schedule" (only those of `together`) or "direct" (only `alone`).
    alone: Calls that are made one after the other.
    together: Calls that are then made at once, so that they share a transaction.
    transaction: Optionally, an ordinary transaction on event 1. It takes the steps `before` ahead of all calls, lets
        the calls of `together` wait for `seconds`, and ends with the steps `after`.
"""

import random

EVENTS = (1, 2)
SHORT_WAIT = 0.4  # seconds
LONG_WAIT = 4.0  # well beyond deadlock_timeout, and the time for which raftlog's own sessions wait for a lock
# The kinds of atomic(), of which some occur twice to be chosen more often. Only a command uses the decorated helpers,
# because they name no alias.
BLOCKS = ("savepoint", "savepoint", "no savepoint")
COMMAND_BLOCKS = (*BLOCKS, "@atomic", "@atomic", "@atomic()", "@atomic(savepoint=False)")
DURABLE_BLOCKS = ("durable", "@atomic(durable=True)")


def make_round(name, alone=(), together=(), transaction=None, method="propose"):
    """Return a round. Each call is given as (event, steps)."""
    return {
        "name": name,
        "method": method,
        "alone": [[f"{name}, single call {number}", *call] for number, call in enumerate(alone)],
        "together": [[f"{name}, call {number}", *call] for number, call in enumerate(together)],
        "transaction": transaction,
    }


def generate(seed, engine):
    rng = random.Random(seed)
    rounds = [make_round(f"seed {seed}, alone", alone=_calls(rng, 12))]
    rounds += [make_round(f"seed {seed}, group {number}", together=_calls(rng, 12)) for number in range(2)]
    rounds.append(make_round(f"seed {seed}, direct", alone=_calls(rng, 8), method="direct"))
    rounds.append(make_round(f"seed {seed}, scheduled", together=_calls(rng, 8), method="schedule"))
    if engine == "sqlite3":
        return [*rounds, _beside(rng, f"seed {seed}, beside a writer", ["update", 1], SHORT_WAIT, [])]
    locks = [["lock_table"], ["lock_row"], ["lock_advisory"], ["update", 1]]
    for number, lock in enumerate(locks):
        seconds = LONG_WAIT if number == seed % 8 else SHORT_WAIT
        rounds.append(_beside(rng, f"seed {seed}, beside {lock[0]}", lock, seconds, _never_waiting(rng)))
    return rounds


def _beside(rng, name, lock, seconds, alone):
    """Each call on event 1 begins with the transaction's lock, as a correct program does."""
    together = [(1, [lock, ["count"], ["sell"]])]
    for event, steps in _calls(rng, 5):
        locking = rng.choice([lock, ["atomic", [lock]], ["catch", "savepoint", [lock]], ["catch", "bare", [lock]]])
        together.append((event, [locking, *steps]))
    rng.shuffle(together)
    after = [["sell"], ["catch", "savepoint", _steps(rng, 1, BLOCKS)]]
    if rng.random() < 0.2:
        after.append(["refuse"])
    before = [lock, ["get_or_create", rng.randrange(3)]]
    return make_round(name, alone, together, {"before": before, "seconds": seconds, "after": after})


def _never_waiting(rng):
    choices = [
        [["read"], ["lock_row", "skip_locked"]],
        [["lock_row", "nowait"]],
        [["sql", "SET LOCAL lock_timeout = '20ms'"], ["lock_row"]],
    ]
    return [(1, rng.choice(choices)), (1, [["catch", "savepoint", rng.choice(choices)], ["read"]])]


def _calls(rng, count):
    return [(rng.choice(EVENTS), _steps(rng, 0, COMMAND_BLOCKS)) for _ in range(count)]


def _steps(rng, depth, blocks):
    return [_step(rng, depth, blocks) for _ in range(rng.randint(1, 5 - depth))]


def _step(rng, depth, blocks):
    kind, seat = rng.random(), rng.randrange(3)
    if kind < 0.3 and depth < 3:
        return _nested(rng, _steps(rng, depth + 1, blocks), blocks)
    if kind > 0.92:
        return [rng.choice(["refuse", "refuse", "crash", "set_rollback", "create_orphan"])]
    return rng.choice(
        [
            [rng.choice(["lock_row", "read"])],
            [rng.choice(["count", "sell", "delete_orphans", "get_rollback"])],
            [rng.choice(["create", "insert"]), seat],
            [rng.choice(["get_or_create", "delete"]), seat],
            [rng.choice(["update", "save"]), rng.randint(-4, 3)],
            ["hook", rng.randrange(1000)],
        ]
    )


def _nested(rng, steps, blocks):
    kind = rng.random()
    if kind < 0.2:
        return ["savepoint", rng.choice(["commit", "rollback"]), steps]
    if kind < 0.35:
        return ["atomic", steps, rng.choice(blocks)]
    if kind < 0.5:
        return ["catch", "bare", steps]
    if kind < 0.55 and blocks == COMMAND_BLOCKS:
        return ["catch", rng.choice(DURABLE_BLOCKS), steps]
    if rng.random() < 0.3:  # few blocks fail by chance
        steps = [*steps, [rng.choice(["refuse", "set_rollback"])]]
    return ["catch", rng.choice(blocks), steps]
