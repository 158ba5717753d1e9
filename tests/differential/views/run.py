"""Starts the project's node, and plays views on its host."""

import json
from contextlib import ExitStack, contextmanager

from tests.hosts import TIMEOUT, HostCluster
from tests.processes.postgresql_databases import node_databases

ENGINES = ("sqlite3", "postgresql")


@contextmanager
def migrated_host(engine, directory):
    with ExitStack() as stack:
        environment = {"TEST_VENDOR": engine}
        if engine == "postgresql":
            server, prefix = stack.enter_context(node_databases())
            environment |= {"TEST_POSTGRESQL": json.dumps(server), "TEST_POSTGRESQL_PREFIX": prefix}
        cluster = HostCluster(
            1, directory, settings_module="tests.differential.views.settings", environment=environment
        )
        stack.enter_context(cluster).begin("--run-syncdb", "--database=replicated")
        cluster["a"].manage("migrate", "--run-syncdb", "--database=default")
        cluster["a"].manage("createcachetable", "--database=replicated")
        yield cluster["a"]


def compare(host, seeds):
    """Return how many views had each outcome, and a text for each difference."""
    code = f"from tests.differential.views.player import main; main({seeds})"
    found = json.loads(host.manage("shell", "-c", code, timeout=TIMEOUT + 3 * len(seeds)).splitlines()[-1])
    return found["outcomes"], found["differences"]
