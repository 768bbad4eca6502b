"""Entries and certificates for the tests of ACME. No name in them can be resolved."""

import time
from collections.abc import Sequence
from datetime import UTC, datetime

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.x509.oid import ExtendedKeyUsageOID

from proconsul.domain.mesh.config_entries.acme_certificate import AcmeCertificateConfigEntry
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.pki.certificates import common_name, load_key, pem_of

DAY_S = 86400
DIRECTORY = "https://ca.invalid/directory"


def acme_entry(name: str = "shop", **fields: object) -> AcmeCertificateConfigEntry:
    """Returns a normalised entry, by default for the host `NAME.test`."""
    usual = {"Hostnames": [f"{name}.test"], "Directory": DIRECTORY, "AgreeToTerms": True}
    return from_map({"Kind": "acme-certificate", "Name": name, **usual, **fields}).normalize()


def self_signed(
    key_pem: str,
    hostnames: Sequence[str] = ("shop.test",),
    *,
    begins_s: float = 0.0,
    lifetime_s: float = 90 * DAY_S,
    usage: x509.ObjectIdentifier = ExtendedKeyUsageOID.SERVER_AUTH,
    extensions: Sequence[x509.ExtensionType] = (),
) -> str:
    """Returns a certificate that begins now, unless `begins_s` is a Unix time."""
    key = load_key(key_pem)
    begins_s = begins_s or time.time()
    builder = x509.CertificateBuilder()
    for extension in extensions:
        builder = builder.add_extension(extension, critical=False)
    return pem_of(
        builder.subject_name(common_name(hostnames[0]))
        .issuer_name(common_name(hostnames[0]))
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(datetime.fromtimestamp(begins_s, UTC))
        .not_valid_after(datetime.fromtimestamp(begins_s + lifetime_s, UTC))
        .add_extension(x509.SubjectAlternativeName(map(x509.DNSName, hostnames)), critical=False)
        .add_extension(x509.ExtendedKeyUsage([usage]), critical=False)
        .add_extension(x509.AuthorityKeyIdentifier(b"id", None, None), critical=False)
        .sign(key, hashes.SHA256())
    )
