"""The proxy's certificate and the roots of the mesh. A renewal affects only new connections."""

from __future__ import annotations

import asyncio
import logging
import ssl
from collections.abc import Mapping
from typing import Any

from proconsul.domain import spiffe
from proconsul.envoy.names import source_hint
from proconsul.net.stream import PeerInfo, StreamError
from proconsul.net.tls_config import load_pair

log = logging.getLogger("proconsul.proxy")


class Certificates:
    """The TLS contexts of one service. They trust nobody until `ready` is set."""

    def __init__(self) -> None:
        self.ready = asyncio.Event()
        self.trust_domain = ""
        self.accepting = _context(ssl.PROTOCOL_TLS_SERVER)
        self.calling = _context(ssl.PROTOCOL_TLS_CLIENT)
        self._roots_pem = ""
        self._leaf: Mapping[str, Any] = {}

    async def take_roots(self, response: Mapping[str, Any]) -> None:
        """Takes a response of `/v1/agent/connect/ca/roots`."""
        self.trust_domain = response["TrustDomain"]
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
        accepting, calling = _context(ssl.PROTOCOL_TLS_SERVER), _context(ssl.PROTOCOL_TLS_CLIENT)
        for context in (accepting, calling):
            context.load_verify_locations(cadata=self._roots_pem)
            load_pair(context, self._leaf["CertPEM"], self._leaf["PrivateKeyPEM"])
        accepting.num_tickets = 0  # a resumed session would not show an expired certificate
        # The hint selects a filter chain of Envoy. Go's servers refuse a list without a name they know.
        calling.set_alpn_protocols([source_hint(self._leaf["Service"]), "http/1.1"])
        self.accepting, self.calling = accepting, calling
        self.ready.set()


def _context(side: int) -> ssl.SSLContext:
    context = ssl.SSLContext(side)
    context.check_hostname = False  # services are identified by a URI
    context.verify_mode = ssl.CERT_REQUIRED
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
