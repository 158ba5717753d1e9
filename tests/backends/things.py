"""A cluster of either engine with one model, for the tests of concurrent transactions."""

import pytest
from django.db import models

from tests.backends.cluster import SQLiteBackendCluster
from tests.backends.conftest import SCHEMA


class Thing(models.Model):
    id = models.BigAutoField(primary_key=True)
    name = models.CharField(max_length=50, unique=True, null=True)  # noqa: DJ001 (several NULLs in a unique column)
    rank = models.IntegerField(default=0)

    class Meta:
        app_label = "tests_backends"
        db_table = "thing"

    def __str__(self):
        return f"thing {self.pk}"


@pytest.fixture
def cluster(tmp_path, django_db_blocker):
    with django_db_blocker.unblock():
        made = SQLiteBackendCluster(tmp_path, 3)
        with made.hosts[0].connection.schema_editor() as editor:
            editor.create_model(Thing)
        with made.hosts[0].connection.cursor() as cursor:
            cursor.executescript(SCHEMA)
        made.assert_equal()
        yield made
        made.close()


def things(host):
    return Thing.objects.using(host.name)
