"""Hosts of either engine with a table of rooms, for the tests of locked rows and large reads."""

import pytest
from django.db import models

from tests.backends import cluster as sqlite
from tests.backends import postgresql
from tests.marks import ENGINES


class Room(models.Model):
    name = models.CharField(max_length=20)
    floor = models.IntegerField(default=0)

    class Meta:
        app_label = "tests_backends"
        db_table = "room"

    def __str__(self):
        return self.name


@pytest.fixture(params=ENGINES)
def make_hosts(request, tmp_path, django_db_blocker):
    """Makes two hosts of one cluster, which both have a red and a blue room on floor 1."""
    clusters = []

    def make(postgresql_isolation="serializable"):
        if request.param == "sqlite3":
            cluster = sqlite.SQLiteBackendCluster(tmp_path, 2)
        else:
            cluster = postgresql.PostgreSQLBackendCluster(2, isolation=postgresql_isolation)
        clusters.append(cluster)
        first, second = cluster.hosts
        with first.connection.schema_editor() as editor:
            editor.create_model(Room)
        first.run("CREATE TABLE booking (who varchar(20) NOT NULL PRIMARY KEY, room integer)")
        Room.objects.using(first.name).bulk_create([Room(name=name, floor=1) for name in ("red", "blue")])
        second.catch_up()
        return first, second

    with django_db_blocker.unblock():
        yield make
        for cluster in clusters:
            cluster.assert_equal()
            cluster.close()
