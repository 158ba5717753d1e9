"""Create this host's TLS certificate, for wss:// between members.

Run this on every host. Members recognize each other's certificates by the cluster's secret (SECRET_KEYS), so you don't
copy any files. The files are stored next to DATA_DIR and never expire. A node replaces them when it starts with changed
secrets. If the host's name changes, run the command again and restart the node.

To convert a running cluster, first create the certificates. Then, one host at a time, change ws:// to wss:// in MEMBERS
(and ADDRESS) and restart the node. From then on, the node serves the site over HTTPS.

If TLS_CERTIFICATE, TLS_KEY and TLS_CA are set, the node uses those files instead.

examples:
  manage.py raft certificates
"""

from typing import Any

from django.core.management.base import CommandError

from raftlog.conf import current_settings
from raftlog.management.output import Output
from raftlog.operations.certificates import make_own_certificates
from raftlog.raft.transport.certificates import Certificates


def run(options: dict[str, Any], output: Output) -> None:
    settings = current_settings()
    files = Certificates(settings.certificates_directory)
    try:
        names = make_own_certificates(settings)
    except OSError as error:
        raise CommandError(
            f"Could not write to {files.directory}: {error}. Check the directory's owner and the free disk space."
        ) from error
    output.line(f"{settings.node_id}: created a certificate for {', '.join(names)} in {files.directory}", style="green")
    if settings.tls_certificate or settings.tls_key or settings.tls_ca:
        output.line("It is not used until you remove TLS_CERTIFICATE, TLS_KEY and TLS_CA from RAFTLOG.", style="yellow")
    elif not settings.uses_tls:
        output.line(
            "Once every host has a certificate, change ws:// to wss:// in RAFTLOG['MEMBERS'] and restart the node, "
            "one host at a time."
        )
    else:
        output.line("Start or restart the node to use this certificate.")
    output.result({"node_id": settings.node_id, "directory": files.directory, "names": names})
