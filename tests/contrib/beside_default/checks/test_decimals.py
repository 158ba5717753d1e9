"""A system check fails if a model would lose the exact decimals of `default` by being replicated."""

import pytest

from tests.contrib.beside_default.two_databases import Project

pytestmark = [pytest.mark.slow, pytest.mark.parts]

MODELS = """
class MoneyField(models.DecimalField):
    pass

class Invoice(models.Model):
    total = models.DecimalField(max_digits=9, decimal_places=2)

class Account(ReplicatedModel):
    cents = models.BigIntegerField()
    balance = MoneyField(max_digits=9, decimal_places=2)
    euros = models.GeneratedField(
        expression=models.F("cents") / 100,
        output_field=models.DecimalField(max_digits=9, decimal_places=2),
        db_persist=True,
    )
"""


@pytest.mark.parametrize(
    ("default", "replicated", "expected"),
    [
        ("postgresql", "sqlite3", ["shop.Account.balance, shop.Account.euros"]),
        ("postgresql", "postgresql", []),
        ("sqlite3", "sqlite3", []),
    ],
)
def test_decimals_are_reported_only_if_they_would_become_inexact(tmp_path, default, replicated, expected):
    settings = f"""
DATABASES["default"].update(ENGINE="django.db.backends.{default}", NAME="unused")
DATABASES["replicated"].update(ENGINE="raftlog.backends.{replicated}")
"""
    program = f"""
from django.core.checks import run_checks
found = [each.msg.partition(":")[0] for each in run_checks(tags=["raftlog"], databases=[]) if each.id == "raftlog.E036"]
assert found == {expected}, found
"""
    Project(tmp_path).run(MODELS, program, settings)
