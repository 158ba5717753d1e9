"""This host's certificates for wss://: those that the settings name, or else those of `raft certificates`."""

import socket
import ssl

from raftlog.conf import Settings
from raftlog.conf.addresses import parse_address
from raftlog.exceptions.transport import TransportError
from raftlog.raft.transport.certificates import HOW_TO_MAKE, Certificates, TlsFiles, make_certificates, member_context


def made_certificates(settings: Settings) -> Certificates | None:
    """Return the certificates from `raft certificates`, or None if there are none or the settings name others."""
    files = Certificates(settings.certificates_directory)
    named = settings.tls_certificate or settings.tls_key or settings.tls_ca
    return files if files.exist() and not named else None


def make_own_certificates(settings: Settings) -> list[str]:
    """Write or replace this host's certificate, and return the names that it is for. Raises OSError."""
    names = list(dict.fromkeys([parse_address(settings.address)[1], socket.gethostname(), "localhost", "127.0.0.1"]))
    make_certificates(Certificates(settings.certificates_directory), settings.cluster, settings.secret_keys, names)
    return names


def client_tls(settings: Settings) -> ssl.SSLContext:
    """Return the context for outgoing wss connections, which verifies the peer's certificate. Raises OSError."""
    if made_certificates(settings):
        return member_context(settings.secret_keys)
    context = ssl.create_default_context(cafile=settings.tls_ca)
    if settings.tls_certificate is not None:
        context.load_cert_chain(settings.tls_certificate, settings.tls_key)
    return context


def server_tls(settings: Settings) -> TlsFiles:
    """Return the files for wss:// and https. Raises TransportError if there is no certificate.

    Clients need a certificate only if TLS_CA is set. Members are authenticated by the handshake.
    """
    if made := made_certificates(settings):
        return TlsFiles(str(made.certificate), str(made.key))
    if settings.tls_certificate is None or settings.tls_key is None:
        raise TransportError(f"{settings.address} needs a certificate: {HOW_TO_MAKE}")
    return TlsFiles(str(settings.tls_certificate), str(settings.tls_key), str(settings.tls_ca or ""))
