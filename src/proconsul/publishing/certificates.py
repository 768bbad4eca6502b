"""Chooses the certificates of published hosts, and retires those that no host needs any more.

A certificate is deleted only after its successor is issued. A listener never loses its last one, which would
turn TLS off.
"""

import re
from collections.abc import Callable, Collection, Iterator, Sequence
from copy import replace
from dataclasses import dataclass
from typing import NamedTuple

from proconsul.domain.enrolment.machines import EDGE_SERVICE
from proconsul.domain.enrolment.namesakes import listing
from proconsul.domain.mesh.config_entries import kinds
from proconsul.domain.mesh.config_entries.acme_certificate import (
    LETS_ENCRYPT,
    AcmeCertificateConfigEntry,
)
from proconsul.domain.mesh.config_entries.certificates import InlineCertificateConfigEntry
from proconsul.domain.mesh.config_entries.status import ResourceReference
from proconsul.domain.mesh.edge.hostnames import certificate_covers, hostname_covers
from proconsul.domain.mesh.edge.published import MARK
from proconsul.pki.certificates import facts, key_pem_of, load_certificate, load_key
from proconsul.pki.public_certificates import dns_names
from proconsul.publishing import listeners
from proconsul.publishing.changes import (
    EntryChange,
    StoredEntries,
    delete,
    foreign_entry,
    is_same,
    put,
    short_digest,
)
from proconsul.util.command_errors import CommandError

_CERTIFICATE = re.compile(r"(?s)-----BEGIN CERTIFICATE-----.*?-----END CERTIFICATE-----")


@dataclass(frozen=True, slots=True, kw_only=True)
class AcmeOptions:
    """Empty fields are taken from an earlier `acme-certificate`."""

    directory: str = ""
    email: str = ""
    ca_bundle: str = ""
    agrees: bool = False


class SiteCertificate(NamedTuple):
    """An `inline-certificate`, or the `acme-certificate` that keeps one valid."""

    entry: kinds.ConfigEntry
    hostnames: Sequence[str]
    is_own: bool
    """True if it is as the command has written it."""
    is_issued: bool = True

    @classmethod
    def of_acme(cls, entry: AcmeCertificateConfigEntry) -> SiteCertificate:
        is_own = entry.meta == MARK and entry.hostnames == [entry.name]
        is_issued = bool(entry.issuance and entry.issuance.renew_at)
        return cls(entry, entry.hostnames or (), is_own, is_issued)

    @classmethod
    def of_inline(cls, entry: InlineCertificateConfigEntry) -> SiteCertificate:
        hostnames = dns_names(load_certificate(entry.certificate))
        return cls(entry, hostnames, entry.meta == _mark(entry.certificate))

    @property
    def reference(self) -> ResourceReference:
        return ResourceReference(kinds.INLINE_CERTIFICATE, self.entry.name)

    def covers(self, host: str) -> bool:
        """Returns True if clients accept it for a host in lower case."""
        return certificate_covers(self.hostnames, host)


def _mark(chain: str) -> dict[str, str]:
    return {**MARK, "digest": short_digest(chain)}


def from_files(chain: str, key: str, hosts: Collection[str], now_s: float) -> SiteCertificate:
    """Checks a chain and its key in PEM. Raises `CommandError`, `CertificateError`.

    The entry is named after the certificate's hosts, so that a renewed one replaces it.
    """
    # One file may have both, and many tokens can read the chain.
    chain = "".join(f"{block}\n" for block in _CERTIFICATE.findall(chain))
    if not chain:
        raise CommandError("-cert-file has no certificate in PEM: check that it is not the key")
    leaf = load_certificate(chain)
    private = load_key(key)
    if private.public_key() != leaf.public_key():
        raise CommandError("-key-file is not the key of the first certificate in -cert-file")
    if fault := facts(leaf).validity.fault(now_s):
        raise CommandError(
            f"The certificate in -cert-file {fault}: get another, or correct the clock"
        )
    names = dns_names(leaf)
    name = f"{min(names, default='').replace('*', '_')}~{short_digest(','.join(names))}"
    certificate = SiteCertificate.of_inline(
        InlineCertificateConfigEntry(
            name=name, certificate=chain, private_key=key_pem_of(private), meta=_mark(chain)
        )
    )
    if missing := [host for host in hosts if not certificate.covers(host)]:
        raise CommandError(
            f"The certificate in -cert-file is for {listing(names) or 'no DNS name'}, and not for"
            f" {listing(missing)}: correct -host, or give another"
        )
    return certificate


def stored_certificate(name: str, stored: StoredEntries) -> SiteCertificate | None:
    """Returns the certificate that a listener gets by this name."""
    if acme := stored.get(AcmeCertificateConfigEntry, name):
        return SiteCertificate.of_acme(acme)
    inline = stored.get(InlineCertificateConfigEntry, name)
    return SiteCertificate.of_inline(inline) if inline else None


def at_edge(stored: StoredEntries) -> list[SiteCertificate]:
    """Returns the certificates of the edge's listener, except for those in its own files."""
    references = listeners.references_of(listeners.edge_gateway(stored))
    names = (row.name for row in references if row.kind == kinds.INLINE_CERTIFICATE)
    return [found for name in names if (found := stored_certificate(name, stored))]


def choose_certificate(
    host: str, options: AcmeOptions, stored: StoredEntries, ask_consent: Callable[[str], None]
) -> SiteCertificate:
    """Returns the certificate of a host without files. Raises `CommandError`.

    `ask_consent` takes the directory of a CA that is new, and raises unless the operator accepts its terms.
    """
    if options == AcmeOptions():
        for known in filter(None, (stored_certificate(host, stored), *at_edge(stored))):
            if known.covers(host):
                return known
    if host.startswith("*"):
        raise CommandError(f"ACME cannot validate {host} by HTTP: add -cert-file and -key-file")
    present = stored.get(AcmeCertificateConfigEntry, host)
    latest_first = sorted(stored.all(AcmeCertificateConfigEntry), key=lambda row: -row.create_index)
    earlier = [
        row for row in (present, *latest_first) if row and options.directory in ("", row.directory)
    ]
    account = (
        earlier[0]
        if earlier
        else AcmeCertificateConfigEntry(directory=options.directory or LETS_ENCRYPT)
    )
    if not (options.agrees or account.agree_to_terms):
        ask_consent(account.directory)
    wanted = AcmeCertificateConfigEntry(
        name=host,
        hostnames=[host],
        directory=account.directory,
        email=options.email or account.email,
        agree_to_terms=True,
        ca_bundle=options.ca_bundle or account.ca_bundle,
        meta=MARK,
    )
    if present and is_same(present, replace(wanted, meta=present.meta)):
        wanted = present
    return SiteCertificate.of_acme(wanted)


def plan_certificate(wanted: SiteCertificate, stored: StoredEntries) -> Iterator[EntryChange]:
    """Plans to store a certificate, or to repeat an order that has failed. Raises `CommandError`."""
    entry = wanted.entry
    present = stored_certificate(entry.name, stored)
    if present and not (present.is_own or is_same(present.entry, entry)):
        raise foreign_entry(present.entry, "change it with `proconsul config write`, or delete it")
    if (
        isinstance(entry, AcmeCertificateConfigEntry)
        and entry.issuance
        and entry.issuance.last_error
    ):
        yield EntryChange(entry, entry.modify_index)
    else:
        yield from put(stored, entry)


def plan_retirement(
    hosts: Collection[str],
    stored: StoredEntries,
    *,
    needed: Collection[str],
    successors: Sequence[SiteCertificate] = (),
) -> Iterator[EntryChange]:
    """Plans to delete the generated certificates of `hosts`, and an unedited gateway with its last one.

    `needed` has the host names of the remaining routes, and "*" for a route that takes any name.
    A certificate stays if one of them has no successor, or if another listener uses it.
    """
    uncovered = [host for host in needed if not any(new.covers(host) for new in successors)]
    kept = {new.reference for new in successors} | _of_other_listeners(stored)
    retired = {
        old.reference: old.entry
        for old in at_edge(stored)
        if old.is_own
        and old.reference not in kept
        and any(map(old.covers, hosts))
        and not any(_may_serve(old, host) for host in uncovered)
    }
    gateway = listeners.edge_gateway(stored)
    remaining = [row for row in listeners.references_of(gateway) if row not in retired]
    remaining += [new.reference for new in successors if new.reference not in remaining]
    if retired and remaining:
        yield from put(stored, listeners.with_certificates(gateway, remaining))
    elif retired and listeners.is_unedited(gateway) and not needed:
        yield delete(gateway)
    else:
        return
    yield from map(delete, retired.values())


def _may_serve(certificate: SiteCertificate, pattern: str) -> bool:
    if pattern.startswith("*"):
        return any(hostname_covers(pattern, name) for name in certificate.hostnames)
    return certificate.covers(pattern)


def _of_other_listeners(stored: StoredEntries) -> set[ResourceReference]:
    return {
        reference
        for gateway in stored.all(kinds.APIGatewayConfigEntry)
        for listener in gateway.listeners or ()
        if (gateway.name, listener.name) != (EDGE_SERVICE, listeners.HTTPS)
        for reference in listener.tls.certificates or ()
    }
