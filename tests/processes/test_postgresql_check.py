"""`raft check-host` and `raft deploy` print the lines that PostgreSQL servers lack, and those lines are enough."""

import json
import shutil
from pathlib import Path

import pytest

from raftlog.raft.transport.certificates import Certificates
from raftlog.testing.processes import free_ports
from tests import fork_server
from tests.hosts import TIMEOUT
from tests.processes.postgresql_hosts import PostgresqlCluster

pytestmark = [pytest.mark.processes, pytest.mark.postgresql, pytest.mark.long("clusters")]

ADMIN_ONLY = "host all postgres 127.0.0.1/32 trust\n"


def run(host, *arguments):
    return fork_server.run([*host.command, "raft", *arguments], host.environment, timeout=TIMEOUT)


def check(host):
    """Return the results about servers, as (member, result, detail), and the missing lines."""
    done = run(host, "check-host", "--json", "--timeout=10")
    found = json.loads(done.stdout)
    assert done.returncode == (not found["ok"])
    rows = [row for row in found["checks"] if row["what"].startswith("PostgreSQL on ")]
    return [(row["what"][-1], row["result"], row["detail"]) for row in rows], found["missing_lines"]


def deploy(host, *more):
    """Return the steps that `raft deploy` prints."""
    options = ["--name=shop", "--user=daemon", "--env=TEST_POSTGRESQL", f"--output={host.directory / 'deploy'}"]
    return json.loads(host.manage("raft", "deploy", "--json", *options, *more))["steps"]


def set_option(host, name, value):
    host.environment["RAFTLOG_OPTIONS"] = json.dumps(host.options | {name: value})


def assert_problems_of_the_role_are_reported(host):
    with host.server.connect() as admin:
        admin.execute("ALTER ROLE clerk NOSUPERUSER")
    results = {row["what"]: row for row in json.loads(run(host, "check-host", "--json").stdout)["checks"]}
    assert results["privilege"]["result"] == "failed"
    with host.server.connect() as admin:
        admin.execute(results["privilege"]["detail"].partition("run: ")[2])
        assert '"privilege"' not in run(host, "check-host", "--json").stdout
        admin.execute("ALTER ROLE clerk SUPERUSER")
        admin.execute("ALTER ROLE clerk SET track_counts = off")
        assert "Set it to on in postgresql.conf" in run(host, "check-host", "--json").stdout
        admin.execute("ALTER ROLE clerk RESET track_counts")


def assert_connections_are_counted(host):
    done = run(host, "check-host", "--json", "--timeout=10", "--processes=10", "--threads=5")
    rows = json.loads(done.stdout)["checks"]
    rows = [row for row in rows if row["what"].startswith("connections to ")]
    assert [(row["what"][-1], row["result"]) for row in rows] == [("a", "warning"), ("b", "warning")]
    assert "(100 for the applications of all hosts + 14 for the nodes + 3 reserved" in rows[0]["detail"]


def test_the_printed_lines_make_a_server_usable(tmp_path):
    with PostgresqlCluster(2, tmp_path) as cluster:
        a, b = cluster
        for host in cluster:
            with host.server.connect() as admin:
                admin.execute("CREATE ROLE clerk LOGIN SUPERUSER PASSWORD 'secret'")
            database = json.loads(host.environment["TEST_POSTGRESQL"]) | {"USER": "clerk", "PASSWORD": "secret"}
            host.environment["TEST_POSTGRESQL"] = json.dumps(database)
        # As after an installation, b's server admits only its own host, through a Unix socket.
        b.environment["TEST_POSTGRESQL"] = json.dumps(database | {"HOST": str(b.server.directory)})
        set_option(b, "PUBLISHED_CONNECTION", "host=127.0.0.2")
        b.server.configure("max_prepared_transactions = 0", f"unix_socket_directories = '{b.server.directory}'")
        (b.server.directory / "pg_hba.conf").write_text(f"local all all trust\n{ADMIN_ONLY}")
        b.server.restart()

        conf = ["listen_addresses = '127.0.0.1,127.0.0.2'", "max_prepared_transactions = 100"]
        hba = 'host "shop" "clerk" 127.0.0.1/32 scram-sha-256  # a'
        rows, missing = check(b)  # no node runs yet
        assert missing == {"b": {"postgresql.conf": conf, "pg_hba.conf": [f"{hba}, not tested"]}}
        assert ("a", "warning", "not tested: no response") in rows
        assert [detail for _, result, detail in rows if result == "failed"] == [
            f"nothing listens at its published address (127.0.0.2:{b.server.port}/shop)"
        ]

        b.server.configure(*conf)
        b.server.restart()
        cluster.start()
        cluster.wait_for_leader(TIMEOUT)
        rows, missing = check(a)
        assert missing == {"b": {"pg_hba.conf": [hba]}}
        assert [row[:2] for row in rows] == [("a", "ok"), ("b", "failed")]
        printed = run(b, "check-host", "--timeout=10").stdout
        assert f"On b, add to pg_hba.conf and reload PostgreSQL:\n    {hba}\n" in printed

        b.server.configure(hba, file="pg_hba.conf")
        with b.server.connect() as admin:
            admin.execute("SELECT pg_reload_conf()")
        assert check(a) == ([("a", "ok", "reached from b"), ("b", "ok", "reached from a")], {})

        assert_problems_of_the_role_are_reported(b)
        assert_connections_are_counted(a)

        set_option(a, "PUBLISHED_CONNECTION", f"host=127.0.0.1 port={b.server.port}")
        assert "leads to another database" in check(a)[0][0][2]


def test_unencrypted_connections_are_a_warning_if_the_nodes_use_tls(tmp_path):
    members = {name: f"wss://127.0.0.1:{port}" for name, port in zip("ab", free_ports(2), strict=True)}
    with PostgresqlCluster(2, tmp_path, options={"MEMBERS": members}) as cluster:
        a, b = cluster
        for host in cluster:
            host.manage("raft", "certificates")
        files = Certificates(b.settings.certificates_directory)
        for name, source in (("server.crt", files.certificate), ("server.key", files.key)):
            copy = Path(shutil.copy(source, b.server.directory / name))
            copy.chmod(0o600)
            shutil.chown(copy, b.server.directory.owner())
        b.server.configure("ssl = on")
        b.server.restart()
        cluster.start()
        cluster.wait_for_leader(TIMEOUT)
        rows, missing = check(a)
        assert ([row[:2] for row in rows], missing) == ([("a", "ok"), ("a", "warning"), ("b", "ok")], {})
        assert rows[1][2].startswith("unencrypted from b, so rows are readable on the network")

        steps = deploy(a, "--workers=59")
        assert steps["In this host's postgresql.conf"][1].startswith("max_connections = 137 ")
        assert steps["In this host's pg_hba.conf"] == ['hostssl "shop" "postgres" 127.0.0.1/32 scram-sha-256  # b']
        names = [line.split()[0] for line in steps["In this host's postgresql.conf"]]
        assert names == ["listen_addresses", "max_connections", "max_prepared_transactions", "ssl"]
        for unit in ("node", "web"):
            assert " postgresql.service\n" in (a.directory / f"deploy/shop-{unit}.service").read_text()


def test_the_check_and_the_probes_connect_as_the_applications_do(tmp_path):
    """The applications ask for TLS, which no server has. Only the nodes' own connections do without."""
    with PostgresqlCluster(2, tmp_path, options={"DIRECT_CONNECTION": "sslmode=disable"}) as cluster:
        for host in cluster:
            host.server.configure(f"unix_socket_directories = '{host.server.directory}'")
            host.server.restart()
            own_socket = {"HOST": str(host.server.directory), "OPTIONS": {"sslmode": "require"}}  # it ignores sslmode
            host.environment["TEST_POSTGRESQL"] = json.dumps(
                json.loads(host.environment["TEST_POSTGRESQL"]) | own_socket
            )
            set_option(host, "PUBLISHED_CONNECTION", "host=127.0.0.1")
        cluster.start()
        cluster.wait_for(lambda found: "does not support SSL" in str(found), TIMEOUT, "a probe fails")
        assert [row[:2] for row in check(cluster["a"])[0]] == [("a", "failed"), ("b", "failed")]


def test_one_host_needs_no_server_setting(tmp_path):
    with PostgresqlCluster(1, tmp_path) as cluster:
        (a,) = cluster
        a.server.configure("max_prepared_transactions = 0")
        a.server.restart()
        assert check(a) == ([], {})
        assert next(iter(deploy(a))) == "On this host"
