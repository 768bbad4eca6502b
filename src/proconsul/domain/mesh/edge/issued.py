"""Tells the `inline-certificate` entries that ACME has issued from those that an operator wrote.

The mark in `Meta` is a digest of the certificate. So an entry belongs to the operator as soon as its
certificate is replaced, even if the rest was copied from `config read`.

See docs/design/calls.md.
"""

from hashlib import sha256

from proconsul.domain.mesh.config_entries.acme_certificate import AcmeCertificateConfigEntry
from proconsul.domain.mesh.config_entries.certificates import InlineCertificateConfigEntry

DIGEST_KEY = "acme-digest"
ACCOUNT_KEY = "acme-account"


def issued_entry(
    order: AcmeCertificateConfigEntry, chain_pem: str, key_pem: str
) -> InlineCertificateConfigEntry:
    """Returns the entry that holds the result of an order."""
    meta = {DIGEST_KEY: _digest(chain_pem), ACCOUNT_KEY: order.account_id}
    return InlineCertificateConfigEntry(
        name=order.name, certificate=chain_pem, private_key=key_pem, meta=meta
    ).normalize()


def is_issued(entry: InlineCertificateConfigEntry) -> bool:
    """Returns True if the leader may replace or delete the entry."""
    return (entry.meta or {}).get(DIGEST_KEY) == _digest(entry.certificate)


def _digest(pem: str) -> str:
    return sha256(pem.encode("utf-8", "surrogateescape")).hexdigest()
