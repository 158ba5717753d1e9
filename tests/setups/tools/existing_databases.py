"""pytest-django's recipe for an existing database, which a transactional test would flush."""

import pytest
from django.core.exceptions import ImproperlyConfigured


@pytest.fixture(scope="session")
def django_db_setup():
    pass


@pytest.mark.xfail(raises=ImproperlyConfigured, strict=True, reason="the fixture must refuse")
def test_cluster(raft_cluster):
    pass
