"""The config entry `acme-certificate`: a certificate that the primary's leader orders and renews.

The entry holds no secret. The result is the `inline-certificate` of the same name. Consul lacks this kind.

See docs/design/calls.md.
"""

import re
from collections.abc import Iterable, Iterator
from copy import replace
from hashlib import sha256
from typing import Self, override
from urllib.parse import urlsplit

from msgspec import field, structs

from proconsul.compat.capabilities import Capability
from proconsul.domain.base import GoStruct, Int64
from proconsul.domain.fields import Tag
from proconsul.domain.mesh.config_entries.entry import WILDCARD, ConfigEntry
from proconsul.domain.mesh.config_entries.match_checks import name_problems
from proconsul.domain.mesh.config_entries.status import EdgeEntry
from proconsul.util.goquote import go_quote

ACME_CERTIFICATE = "acme-certificate"
LETS_ENCRYPT = "https://acme-v02.api.letsencrypt.org/directory"
HOSTNAMES_MAX = 100
"""The limit of Let's Encrypt for one certificate."""
_HOSTNAME_LENGTH_MAX = 253
_URL_LENGTH_MAX = 512
_BUNDLE_LENGTH_MAX = 32 * 1024
_LABEL = re.compile(r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?")
_EMAIL = re.compile(r"[\w.+=-]{1,64}@[\w.-]{1,253}", re.ASCII)


class AcmeIssuance(GoStruct, frozen=True, gc=False):
    """The progress that the primary's leader has recorded. Times are in RFC 3339, and "" means none."""

    FIELD_TAGS = Tag.OMIT_EMPTY

    thumbprint: str = ""
    """The hash of the account's public key (RFC 7638), with which gateways respond to challenges."""
    hostnames: list[str] | None = None
    """The names in the present certificate."""
    not_after: str = ""
    renew_at: str = ""
    """It is empty while there is no certificate for the entry's present hostnames and account."""
    attempts: Int64 = 0
    """The orders that have begun since the last success."""
    last_error: str = ""
    last_error_at: str = ""
    next_attempt: str = ""
    """The end of the backoff. It is set when an order begins, so that the next leader waits too."""
    retry_after: str = ""
    """The time before which the CA wants no further order. `retry_after <= next_attempt`."""


class AcmeCertificateConfigEntry(EdgeEntry, frozen=True, gc=False):
    """`acme-certificate`. Unlike the status of a route, `issuance` is replicated from the primary."""

    KIND = ACME_CERTIFICATE
    NEEDS = Capability.EDGE

    hostnames: list[str] | None = None
    directory: str = ""
    email: str = ""
    agree_to_terms: bool = False
    ca_bundle: str = field(default="", name="CABundle")
    issuance: AcmeIssuance | None = None

    @property
    def account_id(self) -> str:
        """Entries share an account at the CA if this is equal."""
        account = f"{self.directory} {self.email}"
        return sha256(account.encode("utf-8", "surrogateescape")).hexdigest()

    @override
    def normalize(self) -> Self:
        hostnames = sorted({name.lower().removesuffix(".") for name in self.hostnames or ()})
        directory = self.directory or LETS_ENCRYPT
        return structs.replace(super().normalize(), hostnames=hostnames, directory=directory)

    @override
    def problems(self) -> Iterator[str]:
        yield from super().problems()
        if self.name in ("", WILDCARD):
            yield "Name is required: it is the name of the inline-certificate that is written"
        else:
            yield from name_problems("Name", self.name)
        if not self.hostnames or len(self.hostnames) > HOSTNAMES_MAX:
            yield f"Hostnames must have from 1 to {HOSTNAMES_MAX} names"
        for hostname in self.hostnames or ():
            yield from _hostname_problems(hostname)
        if not _is_https_url(self.directory):
            yield f"Directory must be an https:// URL without credentials, such as {LETS_ENCRYPT}"
        if self.email and not _EMAIL.fullmatch(self.email):
            yield "Email must be one address, such as ops@example.com"
        if self.ca_bundle and not _is_bundle(self.ca_bundle):
            yield f"CABundle must be certificates in PEM, of at most {_BUNDLE_LENGTH_MAX} bytes"
        if not self.agree_to_terms:
            yield (
                f"AgreeToTerms must be true: read the CA's terms first, which {self.directory} "
                "names as termsOfService"
            )

    @override
    def replacing(self, stored: ConfigEntry | None) -> Self:
        """Keeps the stored progress, but ends the backoff unless the CA has demanded it."""
        if not isinstance(stored, AcmeCertificateConfigEntry) or stored.issuance is None:
            return structs.replace(self, issuance=None)
        kept = stored.issuance
        if (self.hostnames, self.account_id) != (stored.hostnames, stored.account_id):
            kept = AcmeIssuance(kept.thumbprint, kept.hostnames, kept.not_after)
        if not kept.retry_after:
            kept = replace(kept, last_error="", last_error_at="")
        return structs.replace(self, issuance=replace(kept, next_attempt=kept.retry_after))


def thumbprints_of(entries: Iterable[AcmeCertificateConfigEntry]) -> dict[str, str]:
    """Returns the thumbprint of the account for each hostname whose certificate is ordered."""
    return {
        hostname: entry.issuance.thumbprint
        for entry in entries
        if entry.issuance and entry.issuance.thumbprint
        for hostname in entry.hostnames or ()
    }


def _hostname_problems(hostname: str) -> Iterator[str]:
    shown = go_quote(hostname[:_HOSTNAME_LENGTH_MAX])
    labels = hostname.split(".")
    if WILDCARD in hostname:
        yield (
            f"hostname {shown} is a wildcard, which a CA cannot validate by HTTP: list each name, "
            "or write an inline-certificate"
        )
    elif labels[-1].isdecimal() or hostname.count(":") > 1:
        yield f"hostname {shown} is an IP address: use a DNS name, or write an inline-certificate"
    elif len(hostname) > _HOSTNAME_LENGTH_MAX or not all(map(_LABEL.fullmatch, labels)):
        yield (
            f"hostname {shown} is not a DNS name: omit the scheme and the port, and write an "
            "international name in Punycode"
        )


def _is_https_url(url: str) -> bool:
    if len(url) > _URL_LENGTH_MAX or not re.fullmatch("https://[!-~]+", url):
        return False
    try:
        parts = urlsplit(url)
        return bool(parts.hostname) and parts.port != 0 and parts.username is None
    except ValueError:
        return False


def _is_bundle(pem: str) -> bool:
    """A key is refused, because many tokens can read the entry."""
    labels = set(re.findall("-----BEGIN ([A-Z0-9 ]+)-----", pem))
    return labels == {"CERTIFICATE"} and pem.isascii() and len(pem) <= _BUNDLE_LENGTH_MAX
