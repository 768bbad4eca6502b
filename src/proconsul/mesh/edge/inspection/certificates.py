"""Finds the faults of the certificates that gateways show, and of their renewal. There is no I/O here."""

from collections.abc import Iterator
from functools import partial

from proconsul.domain.diagnosis.causes import edge as causes
from proconsul.domain.diagnosis.edge_summary import EdgeFault, EdgeStep, PublicCertificate
from proconsul.domain.mesh.config_entries.acme_certificate import (
    AcmeCertificateConfigEntry,
    AcmeIssuance,
)
from proconsul.domain.mesh.config_entries.api_gateway import API_GATEWAY
from proconsul.domain.mesh.config_entries.certificates import FILE_SYSTEM_CERTIFICATE
from proconsul.domain.mesh.config_entries.status import ResourceReference
from proconsul.domain.mesh.edge.binding import ListenerBinding
from proconsul.mesh.edge.inspection.state import BoundEdge, hosts_of
from proconsul.util.clock import parse_rfc3339, rfc3339

WARNING_S_MAX = 30 * 86_400
WARNING_SHARE = 0.25
"""Of a certificate's life. Renewals usually begin when a third is left, and so raise no warning."""
RENEWAL_GRACE_S = 600
"""A renewal may take this long before the lack of a result is reported."""


def certificate_faults(state: BoundEdge) -> Iterator[EdgeFault]:
    """Yields the faults of all orders, certificates and listeners. One may occur several times."""
    for order in state.all(AcmeCertificateConfigEntry):
        yield from _order_faults(order, state.now_s)
    for certificate in state.certificates.values():
        yield from _validity_faults(certificate, state.now_s)
    for gateway, binding in state.bindings.items():
        for bound in binding.listeners:
            yield from (_missing(gateway, bound, each) for each in bound.missing_certificates)
            if bound.lacks_certificate and not bound.missing_certificates:
                reason = f"the TLS listener {gateway}/{bound.listener.name} names no certificate"
                yield EdgeFault.of(causes.HOST_UNCOVERED, API_GATEWAY, gateway, reason)
            # It is not known which names clients use for a wildcard.
            for host in (name for name in hosts_of(bound) if "*" not in name):
                if bound.certificates and (
                    fault := certificate_step(state, gateway, bound, host).fault
                ):
                    yield fault


def certificate_step(state: BoundEdge, gateway: str, bound: ListenerBinding, host: str) -> EdgeStep:
    """Returns the certificate that a TLS listener has for a host, or the root cause of its absence."""
    step = partial(EdgeStep, "certificate")
    if bound.listener.tls.sds_source:
        return step("The certificate comes from an SDS server, which only a handshake shows.")
    certificates = [state.certificates[reference] for reference in bound.certificates]
    orders = {
        reference: state.get(AcmeCertificateConfigEntry, reference.name)
        for reference in (*bound.certificates, *bound.missing_certificates)
    }
    faults = [
        fault
        for order in orders.values()
        if order and host in (order.hostnames or ())
        for fault in _order_faults(order, state.now_s)
    ]
    if covering := [certificate for certificate in certificates if certificate.covers(host)]:
        chosen = max(covering, key=lambda each: (host in each.hosts, each.valid_until))
        faults += _validity_faults(chosen, state.now_s)
        reasons = tuple(fault.reason for fault in faults)
        if chosen.validity.fault(state.now_s):
            return step(fault=faults[0], details=reasons[1:])
        end = rfc3339(chosen.valid_until)
        reason = f"The certificate {chosen.name} of {chosen.issuer} covers {host} until {end}."
        return step(reason, details=reasons)
    if not faults and any(each.kind == FILE_SYSTEM_CERTIFICATE for each in certificates):
        return step("The certificate is in a file, which only a handshake shows.")
    faults += (
        _missing(gateway, bound, each) for each in bound.missing_certificates if not orders[each]
    )
    reason = f"no certificate of the listener {gateway}/{bound.listener.name} covers {host}"
    faults.append(EdgeFault.of(causes.HOST_UNCOVERED, API_GATEWAY, gateway, reason))
    return step(fault=faults[0])


def _missing(gateway: str, bound: ListenerBinding, reference: ResourceReference) -> EdgeFault:
    reason = f"the listener {gateway}/{bound.listener.name} lacks the certificate {reference.name}"
    return EdgeFault.of(causes.NO_CERTIFICATE, reference.kind, reference.name, reason)


def _validity_faults(certificate: PublicCertificate, now_s: float) -> Iterator[EdgeFault]:
    if certificate.kind == FILE_SYSTEM_CERTIFICATE:
        return
    begins_s, ends_s = certificate.validity
    if not ends_s:
        cause = causes.NO_CERTIFICATE
        reason = "cannot be read"
    elif invalid := certificate.validity.fault(now_s):
        cause = causes.EXPIRED
        reason = f"{invalid.reason}: its period is {rfc3339(begins_s)} to {rfc3339(ends_s)}"
    elif ends_s - now_s < min(WARNING_S_MAX, WARNING_SHARE * (ends_s - begins_s)):
        cause = causes.EXPIRES
        reason = f"expires at {rfc3339(ends_s)}"
    else:
        return
    name = certificate.name
    yield EdgeFault.of(cause, certificate.kind, name, f"the certificate {name} {reason}")


def _order_faults(order: AcmeCertificateConfigEntry, now_s: float) -> Iterator[EdgeFault]:
    issuance = order.issuance or AcmeIssuance()
    cause = causes.ACME_WAITS
    if issuance.last_error:
        cause = causes.ACME_FAILS
        reason = f"could not be obtained: {issuance.last_error.rstrip('.')}"
        if issuance.next_attempt:
            reason += f". The next attempt is at {issuance.next_attempt}"
    elif not issuance.renew_at:
        reason = "has not been issued for its hosts yet"
    elif now_s > parse_rfc3339(issuance.renew_at) + RENEWAL_GRACE_S:
        reason = f"was due for renewal at {issuance.renew_at}"
    else:
        return
    if issuance.not_after:
        reason += f". The present one ends at {issuance.not_after}"
    yield EdgeFault.of(cause, order.KIND, order.name, f"the certificate {order.name} {reason}")
