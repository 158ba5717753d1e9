"""The specs that do not agree, each with its outcome and the reason. A run fails on an unexpected outcome."""

EXPECTED: dict[str, tuple[str, str]] = {
    **dict.fromkeys(
        ("inherit-temp", "temp-schema-cleanup"), ("refused", "a schema change that also uses temporary objects")
    ),
    **dict.fromkeys(("prepared-transactions", "prepared-transactions-cic"), ("refused", "PREPARE TRANSACTION")),
    "intra-grant-inplace-db": ("refused", "GRANT ON DATABASE"),
    "insert-conflict-specconflict": ("refused", "its index calls a function that needs a setting of the session"),
    **dict.fromkeys(
        ("detach-partition-concurrently-2", "detach-partition-concurrently-3", "detach-partition-concurrently-4"),
        ("differs", "DETACH PARTITION ignores CONCURRENTLY"),
    ),
    **dict.fromkeys(
        (
            *("alter-table-4", "cluster-conflict"),
            *("reindex-concurrently", "reindex-concurrently-toast", "reindex-schema"),
            *("vacuum-concurrent-drop", "vacuum-conflict"),
        ),
        ("differs", "a statement outside a transaction runs on the host's own copy, so it does not wait"),
    ),
    "multiple-cic": ("hangs", "the nodes build the index, so its function cannot release the application's lock"),
    "partition-drop-index-locking": ("differs", "pg_stat_activity shows raftlog's own last statement"),
    "plpgsql-toast": ("differs", "a code block cannot COMMIT"),
    "stats": ("differs", "each server has its own statistics"),
}
# These specs differ only in some runs. In others they agree, at once or after the hosts have caught up.
INTERMITTENT = {"stats"}


def is_expected(name: str, outcome: str) -> bool:
    if name in INTERMITTENT and outcome in ("agrees", "stale"):
        return True
    return outcome == expected_outcome(name)


def expected_outcome(name: str) -> str:
    return EXPECTED[name][0] if name in EXPECTED else "agrees"
