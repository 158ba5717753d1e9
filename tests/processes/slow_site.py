"""Settings and views for test_slow_requests.py: a site whose disks can be slowed, on either engine."""

import os
import time

from django.db import connection, transaction
from django.http import HttpResponse
from django.urls import path

from tests.torture.disk_faults import meet_faults

if "TEST_POSTGRESQL" in os.environ:
    from tests.processes.orm_postgresql_settings import *  # noqa: F403
else:
    from tests.processes.orm_settings import *  # noqa: F403

meet_faults()
INSTALLED_APPS = ["raftlog", "tests.processes.shelf"]
ROOT_URLCONF = __name__
MIDDLEWARE = ["raftlog.middleware.ServiceUnavailableMiddleware"]

DEBUG = True

WRITE = "UPDATE shelf_book SET hits = hits + 1"


def write(request, seconds=0):
    with transaction.atomic(), connection.cursor() as cursor:
        cursor.execute(WRITE)
        time.sleep(seconds)
    return HttpResponse()


urlpatterns = [path("write/", write), path("write/<int:seconds>/", write)]
