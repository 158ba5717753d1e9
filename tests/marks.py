"""Parameters that carry the mark of their tier (see tiers.py)."""

import pytest

POSTGRESQL = pytest.param("postgresql", marks=pytest.mark.postgresql)
VENDORS = ("sqlite", POSTGRESQL)  # as in connection.vendor
ENGINES = ("sqlite3", POSTGRESQL)  # as in the name of a backend's module
# For a fixture that takes seconds on PostgreSQL, and that many tests use.
LONG_POSTGRESQL = pytest.param("postgresql", marks=[pytest.mark.postgresql, pytest.mark.long("integration")])


def exhaustive(*variants):
    """Return these parameters, marked for `.ci/long variants`. A tuple holds several arguments."""
    arguments = [variant if isinstance(variant, tuple) else (variant,) for variant in variants]
    return [pytest.param(*each, marks=pytest.mark.long("variants")) for each in arguments]
