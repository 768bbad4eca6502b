"""What HTTPS and gRPC present and trust after a reload."""

import shutil
import ssl
from contextlib import suppress
from pathlib import Path

import pytest

from proconsul.app.secure_ports import SecurePorts
from proconsul.settings.tls import Tls
from proconsul.util.errors import ConfigError
from tests.support.certs import CertificateFiles, TestAuthority


def test_a_reload_shows_renewed_files_or_leaves_all_as_it_was(tmp_path: Path) -> None:
    authority = TestAuthority(tmp_path)
    first = authority.issue("a", ["a.example"])
    second = authority.issue("b", ["b.example"])
    tls = Tls(cert_file=first.certificate, key_file=first.key)
    ports = SecurePorts(tls, None)
    before = ports.uses()[0].pem()
    shutil.copy(second.certificate, first.certificate)
    with pytest.raises(ConfigError, match="cert_file"):  # the key is still another one's
        ports.reload(tls, tls)
    assert ports.uses()[0].pem() == before
    shutil.copy(second.key, first.key)
    ports.reload(tls, tls)
    assert ports.uses()[0].pem() == Path(second.certificate).read_text()


def _is_accepted(ports: SecurePorts, client: CertificateFiles) -> bool:
    """Whether a client with this certificate gets through a handshake."""
    dialling = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    dialling.check_hostname = False
    dialling.verify_mode = ssl.CERT_NONE
    dialling.load_cert_chain(client.certificate, client.key)
    to_server = ssl.MemoryBIO()
    to_client = ssl.MemoryBIO()
    near = dialling.wrap_bio(to_client, to_server)
    far = ports.https().wrap_bio(to_server, to_client, server_side=True)
    for side in (near, far, near):
        with suppress(ssl.SSLWantReadError):
            side.do_handshake()
    try:
        far.do_handshake()
    except ssl.SSLCertVerificationError:
        return False
    return True


def test_a_ca_that_was_replaced_is_not_trusted_any_more(tmp_path: Path) -> None:
    old = TestAuthority(tmp_path, "old")
    new = TestAuthority(tmp_path, "new")
    clients = [authority.issue("client", ["client"]) for authority in (old, new)]
    own = old.issue("server", ["server"])
    tls = Tls(
        ca_file=old.ca_file, cert_file=own.certificate, key_file=own.key, verify_incoming=True
    )
    ports = SecurePorts(tls, None)
    assert [_is_accepted(ports, client) for client in clients] == [True, False]
    shutil.copy(new.ca_file, old.ca_file)
    ports.reload(tls, tls)
    assert [_is_accepted(ports, client) for client in clients] == [False, True]
