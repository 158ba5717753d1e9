"""Make this host's certificate for wss://, which encrypts the traffic between the members.

Run this verb on each host. The authority that signs is derived from the cluster's secret (SECRET_KEYS). So all
hosts have the same authority, and no file is copied between them. The files stand beside DATA_DIR and never expire.
Run it again after a change of the secret or of this host's name, and then start the node again.

To encrypt a running cluster, run this verb on each host. Then, host by host, write wss:// instead of ws:// into
MEMBERS (and ADDRESS), and start the node again. It then serves the site by https.

If TLS_CERTIFICATE, TLS_KEY and TLS_CA are set, the node uses those files instead.

examples:
  manage.py raft certificates
"""

from __future__ import annotations

import socket
from typing import Any

from django.core.management.base import CommandError

from raftlog.conf import load_settings, parse_address
from raftlog.management.output import Output
from raftlog.transport.certificates import Certificates, make_certificates


def run(options: dict[str, Any], output: Output) -> None:
    settings = load_settings()
    files = Certificates(settings.certificates_directory)
    host = parse_address(settings.address)[1]
    names = list(dict.fromkeys([host, socket.gethostname(), "localhost", "127.0.0.1"]))
    try:
        make_certificates(files, settings.cluster, settings.secret_keys, names)
    except OSError as error:
        raise CommandError(
            f"{files.folder} could not be written: {error}. Check the folder's owner, and the room on its disk"
        ) from error
    output.line(f"{settings.node_id}: a certificate for {', '.join(names)} in {files.folder}", style="green")
    if settings.tls_certificate or settings.tls_key or settings.tls_ca:
        output.line("It is not used: take TLS_CERTIFICATE, TLS_KEY and TLS_CA out of RAFTLOG.", style="yellow")
    elif not settings.uses_tls:
        output.line(
            "Once each host has one: write wss:// instead of ws:// into RAFTLOG['MEMBERS'], host by host, and "
            "start the node again."
        )
    else:
        output.line("Start the node again, so that it uses this certificate.")
    output.result({"node_id": settings.node_id, "folder": files.folder, "names": names})
