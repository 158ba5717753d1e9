"""Two models with a foreign key, for the tests of inserts, keys and additions."""

from django.db import models

from raftlog.apply.transactions.fingerprint import EMPTY
from tests.backends.sqlite3.fingerprints import scan


class Sort(models.Model):
    name = models.CharField(max_length=9)

    class Meta:
        app_label = "tests_insert"

    def __str__(self):
        return self.name


class Leaf(models.Model):
    """Other rows can be a reason to refuse this one."""

    sort = models.ForeignKey(Sort, models.CASCADE, null=True)
    name = models.CharField(max_length=9, unique=True, null=True)  # noqa: DJ001

    class Meta:
        app_label = "tests_insert"

    def __str__(self):
        return str(self.name)


def assert_whole(cluster):
    """The hosts are equal, and the fingerprints that the entries gave are those of the stored rows."""
    cluster.assert_equal()
    applier = cluster.hosts[0].applier
    known = {
        name: versions.fingerprint
        for name, versions in applier.versions.tables().items()
        if versions.fingerprint != EMPTY
    }
    assert known == {name: found for name, found in scan(applier.connection, applier.schema).items() if found != EMPTY}
