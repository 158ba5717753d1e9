"""Each host makes its own certificate from the cluster's secret. The hosts trust only such certificates."""

from __future__ import annotations

import datetime
import socket
import ssl
import threading
from pathlib import Path

import pytest

from raftlog.transport import certificates
from raftlog.transport.certificates import Certificates, make_certificates, read_expiry

OLD, NEW, OTHER = (word * 4 for word in (b"old secret ", b"new secret ", b"other secret "))


def made(folder: Path, *secrets: bytes, cluster: str = "shop") -> Certificates:
    files = Certificates(folder)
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
    trusting.verify_flags |= ssl.VERIFY_X509_STRICT  # as from Python 3.13 on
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
    stranger = made(tmp_path / "stranger", secret, cluster=cluster)
    assert not connects(made(tmp_path / "a", OLD), stranger)


def test_while_secrets_rotate_hosts_of_the_old_and_the_new_one_trust_each_other(tmp_path: Path) -> None:
    before, after = made(tmp_path / "before", OLD, NEW), made(tmp_path / "after", NEW, OLD)
    assert connects(before, after)
    assert connects(after, before)
    assert not connects(made(tmp_path / "done", NEW), before), "once the old secret is gone, so is its authority"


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
