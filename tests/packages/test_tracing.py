"""A cluster works under the newest releases of tracing libraries, which patch the drivers, threads and Django."""

import contextlib
import os
import subprocess
import sys

import pytest

from tests import services
from tests.hosts import TIMEOUT, HostCluster
from tests.marks import VENDORS
from tests.processes.orm_site import SMALL
from tests.processes.postgresql_databases import cluster_of, node_databases

pytestmark = [pytest.mark.long("usual-project"), pytest.mark.timeout(600)]

INSTRUMENTED = ("asyncio", "django", "logging", "psycopg", "sqlite3", "threading")
REQUIREMENTS = ["sentry-sdk", "opentelemetry-sdk", *(f"opentelemetry-instrumentation-{name}" for name in INSTRUMENTED)]
REQUIREMENTS += ["ddtrace", "elastic-apm", "newrelic"]
OPENTELEMETRY_AND_SENTRY = """
import sentry_sdk
from opentelemetry import trace
from opentelemetry.instrumentation import asyncio, logging, psycopg, sqlite3, threading
from opentelemetry.sdk.trace import SpanProcessor, TracerProvider

class Recorder(SpanProcessor):
    def on_end(self, span):
        STATEMENTS.append(span.attributes.get("db.statement", ""))

class Discard(sentry_sdk.transport.Transport):
    def capture_envelope(self, envelope):
        pass

STATEMENTS = []
trace.set_tracer_provider(provider := TracerProvider())
provider.add_span_processor(Recorder())
asyncio.AsyncioInstrumentor().instrument()
logging.LoggingInstrumentor().instrument()
psycopg.PsycopgInstrumentor().instrument(enable_commenter=True)
sqlite3.SQLite3Instrumentor().instrument()
threading.ThreadingInstrumentor().instrument()
sentry_sdk.init("http://key@127.0.0.1/1", transport=Discard, traces_sample_rate=1)
"""
# These three replace each connection and cursor with a proxy. They are set up to send nothing.
DATADOG = """
import os
for name in ("TRACE", "INSTRUMENTATION_TELEMETRY", "REMOTE_CONFIGURATION"):
    os.environ[f"DD_{name}_ENABLED"] = "false"
import ddtrace
ddtrace.patch(psycopg=True, sqlite3=True)
"""
ELASTIC = "import elasticapm; elasticapm.instrument()"
NEW_RELIC = """
import os
os.environ["NEW_RELIC_DEVELOPER_MODE"] = "true"
import newrelic.agent
newrelic.agent.initialize()
"""
SETTINGS = {"opentelemetry": OPENTELEMETRY_AND_SENTRY, "datadog": DATADOG, "elastic": ELASTIC, "newrelic": NEW_RELIC}
WRITE = """
from demo_site.bank.models import Account
for number in range(60):
    Account.objects.bulk_create(Account(name=f"{number} {n} ".ljust(50, "%"), balance=1, paid_in=1) for n in range(50))
"""
TRACED_QUERIES = """
from django.conf import settings
from django.db import connection, transaction
from demo_site.bank.models import Account
for request in range(3):
    Account.objects.count()
    with transaction.atomic():
        Account.objects.count()
    connection.close()
print(sum("COUNT(*)" in statement for statement in settings.STATEMENTS))
"""
COUNT = "from demo_site.bank.models import Account; print(len(list(Account.objects.iterator())))"


@pytest.fixture(scope="module")
def libraries(tmp_path_factory):
    directory = tmp_path_factory.mktemp("libraries")
    command = [sys.executable, "-m", "pip", "install", "-q", "--target", directory, *REQUIREMENTS]
    if subprocess.run(command, check=False).returncode:
        services.missing("could not fetch the tracing libraries")
    return directory


@pytest.fixture(params=VENDORS)
def cluster(request, libraries, tracer, tmp_path):
    options = {"settings_module": "traced", "options": SMALL}
    with contextlib.ExitStack() as stack:
        if request.param == "postgresql":
            base = "orm_postgresql_settings"
            cluster = cluster_of(stack.enter_context(node_databases()), tmp_path, **options)
        else:
            base = "orm_settings"
            cluster = HostCluster(3, tmp_path, **options)
        (tmp_path / "traced.py").write_text(f"from tests.processes.{base} import *\n{SETTINGS[tracer]}")
        for host in stack.enter_context(cluster):
            host.environment["PYTHONPATH"] += f"{os.pathsep}{libraries}{os.pathsep}{tmp_path}"
        cluster.begin()
        yield cluster


@pytest.mark.parametrize("tracer", SETTINGS)
def test_queries_snapshots_repair_and_backups_work(cluster, tracer, tmp_path):
    follower = cluster.followers[0]
    if tracer == "opentelemetry":
        assert follower.shell(TRACED_QUERIES) == "6"
    follower.shell(WRITE)
    cluster.wait_for(
        lambda found: all(status and status["first_index"] > 1 for status in found.values()), TIMEOUT, "compaction"
    )

    follower.kill()
    follower.manage("raft", "repair", "--database", "--noinput")
    cluster.restart_stopped()  # only a snapshot can fill the new database
    assert follower.shell(COUNT) == "3000"
    follower.manage("raft", "check-replicas")

    backup = str(tmp_path / "backup.snapshot")
    cluster.leader.manage("raft", "backup", backup)
    follower.manage("raft", "backup", "--verify", backup)
    for host in cluster:
        host.kill()
    follower.manage("raft", "restore", backup, "--replace", "--noinput", "--move-aside", "3000")
    follower.start()
    cluster.wait_for_leader(TIMEOUT)
    assert follower.shell(COUNT) == "3000"
