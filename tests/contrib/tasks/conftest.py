"""The settings of a project on each engine."""

import json

import pytest

from tests.marks import VENDORS
from tests.processes.postgresql_databases import node_databases


@pytest.fixture(params=VENDORS)
def database(request):
    if request.param != "postgresql":
        yield ""
        return
    with node_databases() as (server, prefix):
        options = server | {"ENGINE": "raftlog.backends.postgresql", "NAME": f"{prefix}_a", "OPTIONS": {}}
        yield f"DATABASES['default'] = {json.loads(json.dumps(options))!r}\n"
