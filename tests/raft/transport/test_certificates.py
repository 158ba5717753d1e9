"""Each host makes its own certificate from the cluster's secret. The hosts trust only such certificates."""

import contextlib
import datetime
import socket
import ssl
import threading
from pathlib import Path

import pytest

from raftlog.exceptions.transport import HandshakeRefused
from raftlog.raft.transport import certificates
from raftlog.raft.transport.certificates import Certificates, is_current, make_certificates, member_context, read_expiry
from raftlog.raft.transport.streams import TlsWire
from raftlog.utils import clock

OLD, NEW, OTHER = (word * 4 for word in (b"old secret ", b"new secret ", b"other secret "))
STAGES = [[OLD], [OLD, NEW], [NEW, OLD], [NEW]]  # of a rotation


def made(directory: Path, *secrets: bytes, cluster: str = "shop") -> Certificates:
    files = Certificates(directory)
    make_certificates(files, cluster, secrets, ["10.0.0.1", "bücher.example", "localhost"])
    return files


def connects(client: Certificates, server: Certificates) -> bool:
    """Whether the client accepts the server's certificate."""
    near, far = socket.socketpair()
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(server.certificate, server.key)

    def serve() -> None:
        try:
            context.wrap_socket(far, server_side=True).close()
        except ssl.SSLError:
            far.close()

    thread = threading.Thread(target=serve)
    thread.start()
    trusting = ssl.create_default_context(cafile=client.authority)
    assert trusting.verify_flags & ssl.VERIFY_X509_STRICT
    try:
        trusting.wrap_socket(near, server_hostname="localhost").close()
    except ssl.SSLCertVerificationError:
        return False
    finally:
        near.close()
        thread.join()
    return True


def test_hosts_of_one_cluster_trust_each_other_and_no_copied_file_is_needed(tmp_path: Path) -> None:
    a, b = made(tmp_path / "a", OLD), made(tmp_path / "b", OLD)
    assert a.key.read_bytes() != b.key.read_bytes()
    assert connects(a, b)
    assert connects(b, a)


@pytest.mark.parametrize(("secret", "cluster"), [(OTHER, "shop"), (OLD, "another")])
def test_another_secret_or_another_cluster_is_not_trusted(tmp_path: Path, secret: bytes, cluster: str) -> None:
    untrusted = made(tmp_path / "untrusted", secret, cluster=cluster)
    assert not connects(made(tmp_path / "a", OLD), untrusted)


def test_while_secrets_rotate_hosts_of_the_old_and_the_new_one_trust_each_other(tmp_path: Path) -> None:
    before, after = made(tmp_path / "before", OLD, NEW), made(tmp_path / "after", NEW, OLD)
    assert connects(before, after)
    assert connects(after, before)
    assert not connects(made(tmp_path / "done", NEW), before), "once the old secret is gone, so is its authority"


def member_connects(secrets: list[bytes], certificate: Path, key: Path) -> None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, key)
    near, far = socket.socketpair()

    def serve() -> None:
        with far, contextlib.suppress(OSError):
            context.wrap_socket(far, server_side=True).close()

    thread = threading.Thread(target=serve)
    thread.start()
    try:
        with near:
            TlsWire(member_context(secrets), "localhost").handshake(near, clock.monotonic() + 60)
    finally:
        thread.join()


@pytest.mark.parametrize("client", STAGES)
@pytest.mark.parametrize("server", STAGES)
def test_members_connect_exactly_if_they_share_a_secret(tmp_path: Path, client, server) -> None:
    files = made(tmp_path, *server)
    assert is_current(files, client) == (client == server)
    with contextlib.nullcontext() if {*client} & {*server} else pytest.raises(HandshakeRefused, match="wrong secret"):
        member_connects(client, files.certificate, files.key)


def test_an_endorsement_is_worthless_in_a_certificate_for_another_key(tmp_path: Path, monkeypatch) -> None:
    copied, _ = certificates._compare(ssl.PEM_cert_to_DER_cert(made(tmp_path, NEW).certificate.read_text()), [])
    for endorsements, error in ((copied, HandshakeRefused), ([], ssl.SSLError)):
        with monkeypatch.context() as patch:
            patch.setattr(certificates, "_endorsements", lambda *_, found=endorsements: found)
            forged = made(tmp_path, OLD)
        with pytest.raises(error):
            member_connects([NEW], forged.certificate, forged.key)


def test_expiry_is_that_of_the_host_and_of_the_authority_that_signed_it(tmp_path: Path, monkeypatch) -> None:
    def until(year: int, secret: bytes) -> tuple[Certificates, float]:
        end = datetime.datetime(year, 1, 1, tzinfo=datetime.UTC)
        monkeypatch.setattr(certificates, "_FOREVER", end)
        return made(tmp_path / str(year), secret), end.timestamp()

    (retired, in_2001), (host, in_2030), (renewed, in_2040) = until(2001, OLD), until(2030, NEW), until(2040, NEW)
    bundle = tmp_path / "bundle.pem"
    bundle.write_bytes(b"".join(each.authority.read_bytes() for each in (retired, host, renewed)))
    assert read_expiry(str(host.certificate), str(bundle)) == {"host": in_2030, "authority": in_2040}
    assert read_expiry(str(host.certificate), str(retired.authority)) == {"host": in_2030, "authority": in_2001}
    assert read_expiry(str(host.certificate), "") == {"host": in_2030}
