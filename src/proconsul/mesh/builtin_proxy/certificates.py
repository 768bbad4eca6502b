"""The proxy's certificate and the roots of the mesh. A renewal affects only new connections."""

import asyncio
import logging
import ssl
from collections.abc import Mapping

from proconsul.client.models import CARootList, IssuedCert
from proconsul.domain.mesh.ca import spiffe
from proconsul.mesh.envoy.names import PORT_OPTIONAL, PORT_REQUIRED, caller_hints, port_hints
from proconsul.net import trust
from proconsul.net.stream import PeerInfo, StreamError

log = logging.getLogger("proconsul.proxy")

CONTEXTS_MAX = 128
"""A person at the SSH entrance can ask for any number of ports."""


class Certificates:
    """The TLS contexts of one service. They trust nobody until `ready` is set."""

    def __init__(self) -> None:
        self.ready = asyncio.Event()
        self.trust_domain = ""
        self.trust_domains = frozenset[str]()
        self.service = ""
        self.datacenter = ""
        self.accepting = _restricted(trust.server_context([], verify=True))
        self._calling: dict[tuple[str, tuple[str, ...]], ssl.SSLContext] = {}
        """By the name of a branch, or "" for all other datacenters, and by the offered ALPN names."""
        self._branches: Mapping[str, str] = {}
        self._roots_pem = ""
        self._anchors_pem = ""
        self._leaf: IssuedCert | None = None

    async def take_roots(self, trusted: CARootList) -> None:
        """Trusts these roots instead of the former ones."""
        self.trust_domain = trusted.trust_domain
        clusters = (root.external_trust_domain for root in trusted.roots)
        self.trust_domains = spiffe.trust_domains(self.trust_domain, clusters)
        self._roots_pem = "\n".join(root.root_cert for root in trusted.roots)
        self._renew()

    def take_anchors(self, pem: str, branches: Mapping[str, str]) -> None:
        """Verifies peers with these constrained certificates instead of the plain roots.

        `branches` has the anchors of each other branch, which count only for calls to that branch.
        """
        self._anchors_pem = pem
        self._branches = branches
        self._renew()

    async def take_leaf(self, leaf: IssuedCert) -> None:
        """Presents this certificate instead of the former one."""
        if leaf != self._leaf:
            log.info("new certificate: uri=%s until=%s", leaf.service_uri, leaf.valid_before)
        self._leaf = leaf
        self.service = leaf.service
        identity = spiffe.parse(leaf.service_uri)
        if isinstance(identity, spiffe.SpiffeServiceId):
            self.datacenter = identity.datacenter
        self._renew()

    def is_other_branch(self, datacenter: str) -> bool:
        """Returns True if the datacenter is a branch, and not our own."""
        return datacenter in self._branches

    def alpn(self, port: int = 0, *, is_port_optional: bool = False) -> tuple[str, ...]:
        """Returns the ALPN names that select a filter chain of Envoy, for the fields of a `CalledService`."""
        hints = caller_hints(self.service, self.datacenter)
        # Go's servers refuse a list without a name that they know.
        to_first_port = (*hints, "http/1.1")
        if not (port or is_port_optional):
            return to_first_port
        otherwise = (PORT_OPTIONAL, *to_first_port) if is_port_optional else (PORT_REQUIRED,)
        return *port_hints(port, hints), *otherwise

    def calling(self, datacenter: str, alpn: tuple[str, ...] = ()) -> ssl.SSLContext:
        """Returns the context for calls to a datacenter, once `ready` is set. Raises `StreamError`.

        By default, it offers the ALPN names of a call that names no port.
        """
        branch = datacenter if self.is_other_branch(datacenter) else ""
        alpn = alpn or self.alpn()
        if (branch, alpn) not in self._calling:
            roots = self._branches[branch] if branch else self._anchors_pem or self._roots_pem
            if not (roots and self._leaf):
                raise StreamError(f"{datacenter} has not published its root certificate yet")
            # Services are identified by a URI.
            context = _restricted(trust.client_context([roots], check_name=False))
            trust.load_pair(context, self._leaf.cert_pem, self._leaf.private_key_pem)
            context.set_alpn_protocols(alpn)
            if len(self._calling) >= CONTEXTS_MAX:
                del self._calling[next(iter(self._calling))]
            self._calling[branch, alpn] = context
        return self._calling[branch, alpn]

    def _renew(self) -> None:
        if not self._roots_pem or not self._leaf:
            return
        roots = self._anchors_pem or self._roots_pem
        accepting = _restricted(trust.server_context([roots], verify=True))
        trust.load_pair(accepting, self._leaf.cert_pem, self._leaf.private_key_pem)
        accepting.num_tickets = 0  # a resumed session would not show an expired certificate
        self.accepting = accepting
        self._calling = {}
        self.ready.set()


def _restricted(context: ssl.SSLContext) -> ssl.SSLContext:
    context.options |= ssl.OP_NO_TICKET | ssl.OP_NO_RENEGOTIATION
    return context


def service_of(peer: PeerInfo) -> spiffe.SpiffeServiceId:
    """Returns the service that a verified certificate names. Raises `StreamError`, also for an agent's."""
    try:
        identity = spiffe.parse(peer.uris[0]) if len(peer.uris) == 1 else None
    except spiffe.SpiffeError:
        identity = None
    if (
        not isinstance(identity, spiffe.SpiffeServiceId)
        or identity.namespace != spiffe.DEFAULT_NAMESPACE
    ):
        raise StreamError(f"the certificate is not that of a service: {', '.join(peer.uris)}")
    return identity
