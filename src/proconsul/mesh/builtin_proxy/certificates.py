"""The proxy's certificate and the roots of the mesh. A renewal affects only new connections."""

from __future__ import annotations

import asyncio
import logging
import ssl
from collections.abc import Mapping
from typing import Any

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
        self._leaf: Mapping[str, Any] = {}

    async def take_roots(self, response: Mapping[str, Any]) -> None:
        """Takes a response of `/v1/agent/connect/ca/roots`."""
        self.trust_domain = response["TrustDomain"]
        clusters = (root.get("ExternalTrustDomain", "") for root in response["Roots"] or ())
        self.trust_domains = spiffe.trust_domains(self.trust_domain, clusters)
        self._roots_pem = "\n".join(root["RootCert"] for root in response["Roots"] or ())
        self._renew()

    async def take_leaf(self, response: Mapping[str, Any]) -> None:
        """Takes a response of `/v1/agent/connect/ca/leaf/:service`."""
        if response != self._leaf:
            log.info(
                "new certificate: uri=%s until=%s", response["ServiceURI"], response["ValidBefore"]
            )
        self._leaf = response
        self._renew()

    def _renew(self) -> None:
        if not self._roots_pem or not self._leaf:
            return
        accepting, calling = _contexts([self._roots_pem])
        for context in (accepting, calling):
            trust.load_pair(context, self._leaf["CertPEM"], self._leaf["PrivateKeyPEM"])
        accepting.num_tickets = 0  # a resumed session would not show an expired certificate
        # The hint selects a filter chain of Envoy. Go's servers refuse a list without a name they know.
        calling.set_alpn_protocols([source_hint(self._leaf["Service"]), "http/1.1"])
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
