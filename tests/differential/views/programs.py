"""Generates the steps of a view. Each is a list that begins with its kind."""

import random

WRITES = (
    *("create", "save", "update", "delete", "bulk_create", "bulk_update", "get_or_create", "update_or_create"),
    *("add_friend", "raw", "raw_with_comment", "raw_with_cte", "executemany"),
)
SAVEPOINT_ENDS = ("rollback", "rollback", "rollback_in_sql", "commit")
KEYS = range(1, 6)
EXISTING_KEYS = (1, 2, 3)


def generate(seed):
    return _steps(random.Random(seed), depth=0)


def _steps(chance, depth):
    return [_step(chance, depth) for _ in range(chance.randint(1, 5 - depth))]


def _step(chance, depth):
    weights = {"write": 10, "hook": 3, "read": 2, "raise": 1, "set_rollback": 0.5, "package": 1.5}
    if depth < 3:
        weights |= {"atomic": 3, "atomic_without_savepoint": 0.5, "catch": 1, "catch_atomic": 3, "savepoint": 2}
    [kind] = chance.choices(list(weights), list(weights.values()))
    if kind == "write":
        return [kind, chance.choice(WRITES), chance.choice(["account", "visit"]), chance.choice(KEYS)]
    if kind == "package":
        return [kind, chance.choice(WRITES), chance.choice(KEYS), chance.random() < 0.2]
    if kind == "savepoint":
        return [kind, _steps(chance, depth + 1), chance.choice(SAVEPOINT_ENDS), chance.random() < 0.25]
    if kind == "catch_atomic":
        return ["catch", [["atomic", _steps(chance, depth + 1)]]]
    return [kind, _steps(chance, depth + 1)] if kind.startswith(("atomic", "catch")) else [kind]
