"""Certificates for wss:// between members, without a certificate authority to operate.

Each host makes its own key and certificate, so nothing is copied between hosts. The certificate has an *endorsement*
for each of the host's secrets: an HMAC of the host's public key. A member accepts a certificate that one of the
member's own secrets endorses. TLS therefore succeeds exactly when the handshake would, whenever two hosts share a
secret, at every stage of a rotation. A chain of signatures cannot do that: a chain has one issuer, and certifying one
authority with another would let whoever has the old secret impersonate members forever.

For other clients, such as curl, the certificate is also signed by an authority derived from the first secret.

The certificates never expire, because a cluster must not stop on a certain date or when a clock is wrong. To replace
them, change the secret.
"""

import datetime
import hmac
import ipaddress
import os
import ssl
from collections.abc import Sequence
from pathlib import Path
from typing import Final, NamedTuple

# Only a cluster with wss:// addresses needs these.
lazy from cryptography import x509
lazy from cryptography.hazmat.primitives import hashes, serialization
lazy from cryptography.hazmat.primitives.asymmetric import ec
lazy from cryptography.hazmat.primitives.asymmetric.ec import EllipticCurvePrivateKey
lazy from cryptography.hazmat.primitives.asymmetric.types import CertificatePublicKeyTypes
lazy from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from raftlog.exceptions.transport import HandshakeRefused
from raftlog.raft.log.access import own_as_directory
from raftlog.raft.transport.close_codes import WRONG_SECRET

HOW_TO_MAKE: Final = "run `manage.py raft certificates` on this host, or set TLS_CERTIFICATE and TLS_KEY"
_ENDORSEMENT: Final = "urn:raftlog:"  # followed by the HMAC, as one of the certificate's alternative names
_SINCE: Final = datetime.datetime(2000, 1, 1, tzinfo=datetime.UTC)
# RFC 5280 §4.1.2.5: "To indicate that a certificate has no well-defined expiration date".
_FOREVER: Final = datetime.datetime(9999, 12, 31, 23, 59, 59, tzinfo=datetime.UTC)
_ORDER: Final = 0xFFFFFFFF00000000FFFFFFFFFFFFFFFFBCE6FAADA7179E84F3B9CAC2FC632551  # of the points on P-256


class TlsFiles(NamedTuple):
    """A server's PEM files. If `ca` is set, every client must present a certificate signed by that authority."""

    certificate: str
    key: str
    ca: str = ""


class Certificates(NamedTuple):
    """The PEM files of one host, in `directory`."""

    directory: Path

    @property
    def authority(self) -> Path:
        return self.directory / "authority.pem"

    @property
    def certificate(self) -> Path:
        return self.directory / "certificate.pem"

    @property
    def key(self) -> Path:
        return self.directory / "key.pem"

    def exist(self) -> bool:
        return self.authority.exists() and self.certificate.exists() and self.key.exists()


def make_certificates(files: Certificates, cluster: str, secret_keys: Sequence[bytes], names: Sequence[str]) -> None:
    """Write or replace this host's files. `names` are the host's host names and IP addresses. Raises OSError."""
    authorities = [_authority_key(secret, cluster) for secret in secret_keys]
    key = ec.generate_private_key(ec.SECP256R1())
    endorsements = map(x509.UniformResourceIdentifier, _endorsements(key.public_key(), secret_keys))
    certificate = _sign(
        authorities[0],
        cluster,
        names[0],
        key,
        [
            (x509.SubjectAlternativeName([*map(_general_name, names), *endorsements]), False),
            (x509.AuthorityKeyIdentifier.from_issuer_public_key(authorities[0].public_key()), False),
        ],
    )
    pem = serialization.Encoding.PEM
    _write(
        files.key,
        key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()),
        mode=0o600,
    )
    _write(files.certificate, certificate.public_bytes(pem))
    _write(files.authority, b"".join(_sign(each, cluster, "", each).public_bytes(pem) for each in authorities))


def is_current(files: Certificates, secret_keys: Sequence[bytes]) -> bool:
    """Return whether the certificate was made with exactly these secrets. Raises OSError."""
    try:
        found, expected = _compare(ssl.PEM_cert_to_DER_cert(files.certificate.read_text()), secret_keys)
    except ValueError:
        return False
    return found == expected


def member_context(secret_keys: Sequence[bytes]) -> ssl.SSLContext:
    """Return a client context, for wrap_bio() only, that accepts the certificates that one of these secrets endorses.

    The context's handshake raises HandshakeRefused for a certificate of other secrets, and SSLError for any other
    certificate.
    """

    class Session(ssl.SSLObject):
        def do_handshake(self) -> None:
            super().do_handshake()  # proves that the server has the certificate's key
            try:
                found, expected = _compare(self.getpeercert(binary_form=True) or b"", secret_keys)
            except ValueError:
                found = expected = []
            if not found:
                raise ssl.SSLError(1, "certificate verify failed: it was not created by `raft certificates`")
            if not any(hmac.compare_digest(one.encode(), other.encode()) for one in found for other in expected):
                raise HandshakeRefused(WRONG_SECRET, "wrong secret: its certificate matches none of SECRET_KEYS here")

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False  # raftlog's own handshake proves the member's identity
    context.verify_mode = ssl.CERT_NONE  # Session verifies instead
    context.sslobject_class = Session
    context.sslsocket_class = None  # type: ignore[assignment]  # wrap_socket() must fail, as it would verify nothing
    return context


def _compare(der: bytes, secret_keys: Sequence[bytes]) -> tuple[list[str], list[str]]:
    """Return the endorsements in a certificate, and the ones that the secrets would give. Raises ValueError."""
    try:
        certificate = x509.load_der_x509_certificate(der)
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        expected = _endorsements(certificate.public_key(), secret_keys)
    except Exception as error:  # the bytes are not trusted, and the library's errors have no common base class
        raise ValueError(str(error)) from error
    uris = names.get_values_for_type(x509.UniformResourceIdentifier)
    return [uri for uri in uris if uri.startswith(_ENDORSEMENT)], expected


def _endorsements(key: CertificatePublicKeyTypes, secret_keys: Sequence[bytes]) -> list[str]:
    message = b"raftlog.endorsement\0" + key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    return [_ENDORSEMENT + hmac.digest(secret, message, "sha256").hex() for secret in secret_keys]


def read_expiry(certificate: str, authorities: str) -> dict[str, float]:
    """Return the Unix times at which the "host" and "authority" certificates in these PEM files expire.

    The host's is the earliest in its chain. Of several authorities, the one that signed the chain counts, or else the
    first to expire. A file that is unnamed or unreadable is left out, because TLS reports that itself.
    """

    def load(path: str) -> list[x509.Certificate]:
        try:
            return x509.load_pem_x509_certificates(Path(path).read_bytes())
        except OSError, ValueError:
            return []

    chain, trusted = load(certificate), load(authorities)
    # A renewed authority may be listed beside its predecessor.
    signers = [each.not_valid_after_utc for each in trusted if chain and each.subject == chain[-1].issuer]
    found = {
        "host": min((each.not_valid_after_utc for each in chain), default=None),
        "authority": max(signers) if signers else min((each.not_valid_after_utc for each in trusted), default=None),
    }
    return {name: when.timestamp() for name, when in found.items() if when}


def _authority_key(secret: bytes, cluster: str) -> EllipticCurvePrivateKey:
    # With 512 bits, the modulo bias is negligible.
    number = int.from_bytes(hmac.digest(secret, b"raftlog.certificates\0" + cluster.encode(), "sha512"), "big")
    return ec.derive_private_key(number % (_ORDER - 1) + 1, ec.SECP256R1())


def _sign(
    authority: EllipticCurvePrivateKey,
    cluster: str,
    name: str,
    key: EllipticCurvePrivateKey,
    extensions: Sequence[tuple[x509.ExtensionType, bool]] = (),
) -> x509.Certificate:
    """Return a certificate for `key`. An empty `name` produces the authority's own certificate."""
    identifier = x509.SubjectKeyIdentifier.from_public_key(authority.public_key())
    issuer = _named(f"raftlog {cluster[:32]} {identifier.digest.hex()[:16]}")
    is_authority = not name
    usage = x509.KeyUsage(
        digital_signature=not is_authority, key_cert_sign=is_authority, crl_sign=is_authority,
        content_commitment=False, key_encipherment=False, data_encipherment=False, key_agreement=False,
        encipher_only=False, decipher_only=False,
    )  # fmt: skip
    builder = (
        x509.CertificateBuilder()
        .issuer_name(issuer)
        .subject_name(issuer if is_authority else _named(name[:64]))
        .public_key(key.public_key())
        .serial_number(1 if is_authority else x509.random_serial_number())
        .not_valid_before(_SINCE)
        .not_valid_after(_FOREVER)
        .add_extension(x509.BasicConstraints(ca=is_authority, path_length=0 if is_authority else None), critical=True)
        .add_extension(usage, critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    )
    for extension, critical in extensions:
        builder = builder.add_extension(extension, critical)
    return builder.sign(authority, hashes.SHA256())


def _named(name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, name)])


def _general_name(name: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(name))
    except ValueError:
        return x509.DNSName(name.encode("idna").decode())


def _write(path: Path, data: bytes, mode: int = 0o644) -> None:
    """Replace the file atomically, because a node may be starting."""
    path.parent.mkdir(mode=0o755, parents=True, exist_ok=True)
    new = path.with_name(f"{path.name}.new")
    new.unlink(missing_ok=True)
    descriptor = os.open(new, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, mode)
    with open(descriptor, "wb") as file:
        own_as_directory(descriptor, str(new))
        file.write(data)
    new.replace(path)
