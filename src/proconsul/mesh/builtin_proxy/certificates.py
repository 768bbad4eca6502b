"""The proxy's certificate and the roots of the mesh. A renewal affects only new connections."""

from __future__ import annotations

import asyncio
import logging
import ssl

from proconsul.client.models import CARootList, IssuedCert
from proconsul.domain.mesh.ca import spiffe
from proconsul.mesh.envoy.names import source_hint
from proconsul.net import trust
from proconsul.net.stream import PeerInfo, StreamError

log = logging.getLogger("proconsul.proxy")


class Certificates:
    """The TLS contexts of one service. They trust nobody until `ready` is set."""

    def __init__(self) -> None:
        self.ready = asyncio.Event()
        self.trust_domain = ""
        self.trust_domains = frozenset[str]()
        self.accepting, self.calling = _contexts([])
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

    def take_anchors(self, pem: str) -> None:
        """Verifies peers with these constrained certificates instead of the plain roots (ADR 62)."""
        self._anchors_pem = pem
        self._renew()

    async def take_leaf(self, leaf: IssuedCert) -> None:
        """Presents this certificate instead of the former one."""
        if leaf != self._leaf:
            log.info("new certificate: uri=%s until=%s", leaf.service_uri, leaf.valid_before)
        self._leaf = leaf
        self._renew()

    def _renew(self) -> None:
        if not self._roots_pem or not self._leaf:
            return
        accepting, calling = _contexts([self._anchors_pem or self._roots_pem])
        for context in (accepting, calling):
            trust.load_pair(context, self._leaf.cert_pem, self._leaf.private_key_pem)
        accepting.num_tickets = 0  # a resumed session would not show an expired certificate
        # The hint selects a filter chain of Envoy. Go's servers refuse a list without a name they know.
        calling.set_alpn_protocols([source_hint(self._leaf.service), "http/1.1"])
        self.accepting = accepting
        self.calling = calling
        self.ready.set()


def _contexts(roots: list[str]) -> tuple[ssl.SSLContext, ssl.SSLContext]:
    accepting = trust.server_context(roots, verify=True)
    calling = trust.client_context(roots, check_name=False)  # services are identified by a URI
    for context in (accepting, calling):
        context.options |= ssl.OP_NO_TICKET | ssl.OP_NO_RENEGOTIATION
    return accepting, calling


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
