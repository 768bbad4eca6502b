"""Certificates as `tls` makes them: names, usages, signatures, file modes."""

import resource
import signal
import stat
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.x509.oid import ExtendedKeyUsageOID

from proconsul.pki.certs import (
    CertificateRole,
    KeyPair,
    SigningError,
    create_ca,
    create_certificate,
    write_new,
)


def test_server_certificate() -> None:
    ca = create_ca(name_constraints=["consul", "localhost"])
    pair = create_certificate(
        ca, CertificateRole.SERVER, datacenter="dc2", node="s1", ip_addresses=["::1"]
    )
    certificate = x509.load_pem_x509_certificate(pair.certificate)
    names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert names.get_values_for_type(x509.DNSName) == [
        "s1.server.dc2.consul", "server.dc2.consul", "localhost",
    ]  # fmt: skip
    assert [str(a) for a in names.get_values_for_type(x509.IPAddress)] == ["::1", "127.0.0.1"]
    usages = certificate.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
    assert list(usages) == [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
    assert certificate.subject.rfc4514_string() == "CN=server.dc2.consul"
    assert (certificate.not_valid_after_utc - certificate.not_valid_before_utc).days == 365
    certificate.verify_directly_issued_by(x509.load_pem_x509_certificate(ca.certificate))


def test_key_of_another_ca_is_refused() -> None:
    with pytest.raises(SigningError, match="does not belong"):
        create_certificate(KeyPair(create_ca().certificate, create_ca().key), CertificateRole.CLI)


def test_a_leaf_cannot_sign() -> None:
    leaf = create_certificate(create_ca(), CertificateRole.CLIENT)
    with pytest.raises(SigningError, match="is not allowed to sign"):
        create_certificate(leaf, CertificateRole.CLIENT)


def test_secret_files(tmp_path: Path) -> None:
    path = tmp_path / "key"
    write_new(path, b"x", secret=True)
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    with pytest.raises(FileExistsError):
        write_new(path, b"y", secret=True)


def test_a_file_that_cannot_be_written_is_not_left_empty(tmp_path: Path) -> None:
    """`setup` would take it for the gossip key at its next run, and gossip would not be encrypted."""
    before = resource.getrlimit(resource.RLIMIT_FSIZE)
    handler = signal.signal(signal.SIGXFSZ, signal.SIG_IGN)
    resource.setrlimit(resource.RLIMIT_FSIZE, (0, before[1]))
    try:
        with pytest.raises(OSError, match="File too large"):
            write_new(tmp_path / "key", b"x", secret=True)
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, before)
        signal.signal(signal.SIGXFSZ, handler)
    assert not (tmp_path / "key").exists()
