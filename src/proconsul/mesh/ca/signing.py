"""Signs leaf certificates (`Server.SignCertificate`).

This module decides what a certificate may contain, whatever the request asks for: one identity of this trust
domain and datacenter, and a server's name only for a server.
"""

import logging
from copy import replace
from functools import lru_cache
from typing import NamedTuple

from msgspec import structs

from proconsul.domain.base import raw_time
from proconsul.domain.mesh.ca import spiffe
from proconsul.domain.mesh.ca import types as ca
from proconsul.domain.mesh.ca.spiffe import (
    NAMES_MAX,
    AgentId,
    GatewayId,
    LeafId,
    ServerId,
    SpiffeServiceId,
    leaf_dns_name,
)
from proconsul.domain.mesh.ca.stream_names import server_name
from proconsul.domain.mesh.config_entries.kinds import IngressGatewayConfigEntry
from proconsul.domain.mesh.gateways import services_behind
from proconsul.mesh.ca.authority import CertificateAuthority
from proconsul.mesh.ca.provider import (
    NOT_INITIALIZED,
    CaError,
    SigningRequest,
    UninitializedCaError,
)
from proconsul.pki import ca as x509
from proconsul.pki.anchors import permits_markers
from proconsul.pki.ca import LeafSubject
from proconsul.pki.certificates import (
    RequestedNames,
    is_quick_request,
    load_request,
    requested_names,
)
from proconsul.runtime.workers import compute

log = logging.getLogger("proconsul.connect.ca")

SECOND_NS = 1_000_000_000


class PersonalLimits(NamedTuple):
    """A person's leaf is signed only with this marker, and only until this Unix time."""

    marker: str
    ends_ns: int


class CheckedRequest(NamedTuple):
    """A request for one identity of this datacenter, with the names that its certificate may have."""

    request: SigningRequest
    identity: LeafId
    names: RequestedNames


class LeafSigner:
    """Signs with the datacenter's CA."""

    def __init__(self, authority: CertificateAuthority) -> None:
        self._authority = authority
        identity = authority.context.config.identity
        self._datacenter = identity.datacenter
        self._domain = identity.domain.rstrip(".").lower()

    async def check(self, request_pem: str) -> CheckedRequest:
        """Returns what a request asks for. Raises `ProconsulError` with Consul's messages."""

        def read() -> tuple[SigningRequest, RequestedNames]:
            request, key = load_request(request_pem)
            return SigningRequest(request_pem, key), requested_names(request)

        request, names = read() if is_quick_request(request_pem) else await compute(read)
        return CheckedRequest(request, *self._permitted(names))

    def _permitted(self, names: RequestedNames) -> tuple[LeafId, RequestedNames]:
        """Returns the identity and the names for the certificate. Raises `CaError`."""
        if len(names.uris) != 1:
            # Consul checked only the first one, and signed all of them (CVE-2022-40716)
            raise CaError(f"CSR SAN contains an invalid number of URIs: {len(names.uris)}")
        found = spiffe.parse(names.uris[0])
        if not isinstance(found, LeafId) or not spiffe.reads_back(found):
            raise CaError("SPIFFE ID in CSR must be a service or agent ID")
        if isinstance(found, SpiffeServiceId) and found.namespace != spiffe.DEFAULT_NAMESPACE:
            raise CaError(
                f"SPIFFE ID in CSR has the namespace {found.namespace}: use default, there is no other"
            )
        if found.datacenter != self._datacenter:
            raise CaError(
                f"SPIFFE ID in CSR from a different datacenter: {found.datacenter}, "
                f"we are {self._datacenter}"
            )
        if isinstance(found, ServerId | GatewayId):  # `sign` adds the only name of a server
            return found, replace(names, dns=(), addresses=())
        if names.others:
            raise CaError("CSR asks for names that are no URIs, DNS names or IP addresses")
        if names.addresses and isinstance(found, SpiffeServiceId):
            raise CaError("CSR of a service asks for IP addresses, which only agents get")
        if len(names.dns) + len(names.addresses) > NAMES_MAX:
            raise CaError(f"CSR asks for more than {NAMES_MAX} names")
        service = found.service if isinstance(found, SpiffeServiceId) else ""
        hosts = self._ingress_hosts(service) if service and names.dns else set()
        dns = dict.fromkeys(
            leaf_dns_name(name, self._domain, service, is_ingress_host=_plain_host(name) in hosts)
            for name in names.dns
        )
        return found, replace(names, dns=tuple(dns))

    def _ingress_hosts(self, service: str) -> set[str]:
        """Returns the hosts for which an operator has configured `service` as an ingress gateway with TLS."""
        entries = self._authority.context.store.config_entries
        entry = entries.of_type(IngressGatewayConfigEntry, service).value
        # The lookup ignores the case of letters, but ACLs do not.
        if entry is None or entry.name != service:
            return set()
        ports = entry.certified_ports()
        links = (link for link in services_behind(entry) if link.port in ports)
        return {_plain_host(host) for link in links for host in link.hosts or ()}

    async def sign(
        self,
        checked: CheckedRequest,
        markers: tuple[str, ...] = (),
        person: PersonalLimits | None = None,
    ) -> ca.IssuedCert:
        """Returns a certificate with the chain to its root. Raises `ProconsulError`.

        One write commits its serial number before it is signed. That also advances the log, so a renewed
        certificate has a higher index than the previous one, and ends the blocking queries for it.
        """
        request, identity, names = checked
        authority = self._authority
        authority.active_root()  # raises before there is a CA
        provider = authority.provider()
        trust = provider.trust
        # agents ask for their first certificate before they know the trust domain
        if isinstance(identity, SpiffeServiceId) and not trust.can_sign(identity):
            raise CaError(
                f"SPIFFE ID in CSR from a different trust domain: {identity.host}, "
                f"we are {trust.host}"
            )
        identity = structs.replace(identity, host=trust.host)
        if isinstance(identity, ServerId):
            names = replace(names, dns=(server_name(self._datacenter, trust.host),))
        async with authority.limits.admitted(provider.config):
            if (signer := authority.signer()) is None:
                raise UninitializedCaError(NOT_INITIALIZED)
            root = signer.root_in(authority.context.store.connect.roots().value) or ca.CARoot()
            if not root.id and authority.previous_signer():
                # The key is from a snapshot, and its root was pruned since. Agents keep their leaves.
                raise UninitializedCaError(NOT_INITIALIZED)
            markers = _permitted_markers(signer.root_cert, markers, person)
            subject = LeafSubject(
                identity.common_name, identity.uri, names.dns, names.addresses, markers=markers
            )
            serial = await provider.next_serial()
            index = authority.context.applied_index
            ends_ns = person and person.ends_ns
            leaf = await provider.sign_leaf(request, subject, signer, serial, ends_ns)
        if person and leaf.ends_s * SECOND_NS > person.ends_ns:
            raise CaError(
                "the CA has signed for longer than requested: compare its clock with ours"
            )
        return ca.IssuedCert(
            serial_number=leaf.serial.to_bytes((leaf.serial.bit_length() + 7) // 8).hex(":"),
            cert_pem=x509.chain(leaf.pem, signer.intermediate_cert, root.intermediate_certs or []),
            service=identity.service if isinstance(identity, SpiffeServiceId) else "",
            service_uri=identity.uri if isinstance(identity, SpiffeServiceId) else "",
            agent=identity.agent if isinstance(identity, AgentId) else "",
            agent_uri=identity.uri if isinstance(identity, AgentId) else "",
            raw_valid_after=raw_time(leaf.begins_s * SECOND_NS),
            raw_valid_before=raw_time(leaf.ends_s * SECOND_NS),
            create_index=index,
            modify_index=index,
        )


def _permitted_markers(
    root_pem: str, of_machines: tuple[str, ...], person: PersonalLimits | None
) -> tuple[str, ...]:
    """Returns the markers of a leaf under this root. Raises `CaError` if it could not name its person."""
    markers = (*of_machines, person.marker) if person else of_machines
    if not markers or _has_markers(root_pem):
        return markers
    if person:
        raise CaError(
            "people get no certificates, because the name constraints of the CA's root forbid their markers:"
            " use one that permits email addresses under .invalid"
        )
    return ()


@lru_cache(maxsize=8)
def _has_markers(root_pem: str) -> bool:
    """Returns True if the leaves under a root name their machines. Otherwise it warns, once for each root."""
    if not (is_permitted := permits_markers(root_pem)):
        log.warning(
            "`machines revoke` cannot end the certificates of services, because of the name constraints"
            " of the CA's root: use one that permits email addresses under .invalid"
        )
    return is_permitted


def _plain_host(host: str) -> str:
    return host.partition(":")[0].lower().removesuffix(".")
