"""A PgBouncer in front of the tests' server."""

import os
import socket
import subprocess

import pytest

from tests import services
from tests.waiting import wait_until


@pytest.fixture(scope="module")
def pgbouncer(tmp_path_factory):
    """The port of a PgBouncer in transaction mode, with a single server connection for each database."""
    program = services.program("pgbouncer")
    server, path = services.postgresql("public"), tmp_path_factory.mktemp("pgbouncer") / "pgbouncer.ini"
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    path.write_text(
        f"[databases]\n* = host={server['HOST']} port={server['PORT']} user={server['USER']}\n[pgbouncer]\n"
        f"listen_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\nauth_type = any\n"
        f"pool_mode = transaction\ndefault_pool_size = 1\n{'user = nobody' if os.getuid() == 0 else ''}\n"
    )

    def listens():
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    with subprocess.Popen([program, "--quiet", path]) as process:
        wait_until(listens, "PgBouncer listens")
        yield port
        process.kill()
