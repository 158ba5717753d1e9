"""The pytest plugin of guarantees/, whose tests use the host's real databases as an application does."""

import secrets

import django
import pytest

django.setup()

from django.contrib.auth.models import User  # noqa: E402

from tests.setups.callers import Browser  # noqa: E402
from tests.setups.shop.models import Account, balance  # noqa: E402


@pytest.fixture
def account():
    pk = Account.objects.create().pk
    assert balance(pk) == 5000  # a query cache now has this result
    return pk


@pytest.fixture
def key():
    return secrets.token_hex(8)


@pytest.fixture(scope="session")
def browser():
    return Browser(User.objects.create_superuser("ada", pk=1234))
