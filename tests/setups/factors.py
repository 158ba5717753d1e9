"""The choices in which ordinary projects differ, and a few setups in which each pair of choices occurs."""

FACTORS = (
    ("sqlite3", "postgresql"),
    ("stock", "replicated"),  # the default database
    ("async", "sync"),  # callers and views
    ("atomic", "autocommit"),  # ATOMIC_REQUESTS
    ("localized", "utc"),  # USE_TZ = False, in German and with thousand separators
    ("cachalot", "uncached"),
)
GATE_SETUP = "sqlite3-stock-async-atomic-localized-cachalot"
SETUPS = (
    GATE_SETUP,
    "postgresql-replicated-async-autocommit-localized-cachalot",
    "postgresql-stock-sync-autocommit-localized-uncached",
    "postgresql-stock-sync-atomic-utc-cachalot",
    "sqlite3-replicated-sync-atomic-utc-uncached",
    "sqlite3-replicated-async-autocommit-utc-uncached",
)
