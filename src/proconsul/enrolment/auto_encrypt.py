"""Gets a client's certificate from the servers, and renews it (`agent/auto-config`).

For its first certificate, the agent calls the servers that it is to join without showing one. It requests
later ones like any other leaf certificate, over connections that the present one secures. If a certificate
has expired, the agent starts again from the beginning.
"""

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable, Sequence
from copy import replace
from functools import partial
from ipaddress import IPv4Address, IPv6Address

from msgspec import Struct

from proconsul.cluster.identity import Identity
from proconsul.domain.base import decode, encode
from proconsul.domain.mesh.ca.types import CASignRequest, IndexedCARoots, IssuedCert, SignedResponse
from proconsul.mesh.ca.leaf import LeafManager
from proconsul.mesh.ca.leaf_request import (
    LeafRequest,
    signing_request,
)
from proconsul.mesh.ca.roots import mesh_roots
from proconsul.net.tls_config import AutoTls, TlsContexts
from proconsul.reads.agent_cache.cache import Cache
from proconsul.rpc.client.insecure import InsecureCaller
from proconsul.rpc.dialer import Destination
from proconsul.runtime.backoff import Backoff, remote_backoff
from proconsul.runtime.scope import TaskScope
from proconsul.util.address import Address, host_port
from proconsul.util.clock import Rng
from proconsul.util.errors import ProconsulError
lazy from proconsul.pki.certificates import authorities_of, facts_of

log = logging.getLogger("proconsul.agent.auto-config")

CALL_S = 10.0
RETRY_S_MIN = 1.0
RETRY_S_MAX = 60.0
UNKNOWN_TRUST_DOMAIN = "unknown"
"""The trust domain in the first request. The servers replace it by the right one."""
QUERY_S = 60.0


class AutoEncryptSettings(Struct, frozen=True):
    """`token` and `servers` (addresses of RPC ports) are asked for at every attempt."""

    identity: Identity
    dns_names: tuple[str, ...]
    addresses: tuple[IPv4Address | IPv6Address, ...]
    token: Callable[[], str]
    servers: Callable[[], Awaitable[Sequence[Address]]]


class AutoEncrypt:
    """The certificate of one client agent; `tls` are the contexts that show it."""

    def __init__(
        self, settings: AutoEncryptSettings, tls: TlsContexts, caller: InsecureCaller, rng: Rng
    ) -> None:
        self._settings = settings
        self._tls = tls
        self._caller = caller
        self._rng = rng
        self._first: IssuedCert | None = None
        self._manual: tuple[str, ...] = ()
        """The CAs of connections between agents, as the servers gave them."""
        self.on_change: Callable[[AutoTls], None] = lambda _: None
        """Is called with every new certificate or CA."""

    async def obtain(self) -> None:
        """Ask the servers until one gives a certificate."""
        request = self._leaf_request()
        key_pem, csr = await asyncio.to_thread(signing_request, request, UNKNOWN_TRUST_DOMAIN)
        backoff = Backoff(RETRY_S_MIN, RETRY_S_MAX, rng=self._rng)
        while (found := await self._attempt(csr)) is None:
            await backoff.wait()
        cert = replace(found.issued_cert, private_key_pem=key_pem)
        self._first = cert
        roots = found.connect_ca_roots
        self._manual = tuple(found.manual_ca_roots or ())
        self._show(
            AutoTls(
                ca_pems=(*self._manual, *_pems(roots)),
                cert_pem=cert.cert_pem,
                key_pem=key_pem,
                verify_outgoing=True,
                verify_server_hostname=found.verify_server_hostname,
            )
        )
        log.info("automatically upgraded to TLS")

    async def _attempt(self, csr: str) -> SignedResponse | None:
        settings = self._settings
        datacenter = settings.identity.datacenter
        request = CASignRequest(datacenter=datacenter, csr=csr, token=settings.token())
        clock = asyncio.get_running_loop().time
        servers = await settings.servers()
        if not servers:
            log.error("no auto-encrypt server addresses available for use")
        for address in servers:
            try:
                response = await self._caller.call(
                    Destination(datacenter, "", address),
                    "AutoEncrypt.Sign",
                    encode(request),
                    clock() + CALL_S,
                )
                return decode(response, SignedResponse)
            except (ProconsulError, TimeoutError) as error:
                log.error(
                    "AutoEncrypt.Sign RPC failed: addr=%s error=%s", host_port(address), error
                )
        return None

    def _show(self, auto: AutoTls) -> None:
        self._tls.update_auto(auto)
        self.on_change(auto)

    @property
    def shown(self) -> AutoTls:
        """The present certificate and CAs."""
        return self._tls.auto

    # -- renewal ---------------------------------------------------------------------------

    def start(self, leaves: LeafManager, cache: Cache, scope: TaskScope) -> None:
        """Renew the certificate and the CAs from now on."""
        _ = scope.supervise("auto-encrypt", partial(self.keep_certificate, leaves))
        _ = scope.supervise("auto-encrypt-roots", partial(self.keep_roots, cache))

    async def keep_certificate(self, leaves: LeafManager) -> None:
        """Uses every new certificate. If the present one has expired, asks the servers as at the start."""
        settings = self._settings
        backoff = remote_backoff()
        index = 0
        while True:
            if self._first is not None:
                first, self._first = self._first, None
                signers = await asyncio.to_thread(_signers, first)
                leaves.seed(self._leaf_request(), first, signers)
                index = first.modify_index
            try:
                found = await leaves.get(self._leaf_request(), index, QUERY_S)
            except (ProconsulError, TimeoutError) as error:
                if await asyncio.to_thread(_is_invalid, self._tls.auto.cert_pem):
                    log.warning("agent's client certificate is not valid now: node=%s error=%s",
                                settings.identity.node_name, error)  # fmt: skip
                    await self.obtain()
                    continue
                log.debug("agent's client certificate cannot be fetched: %s", error)
                await backoff.wait()
                continue
            backoff.reset()
            cert = found.cert
            if cert.modify_index != index:
                index = cert.modify_index
                shown = replace(
                    self._tls.auto, cert_pem=cert.cert_pem, key_pem=cert.private_key_pem
                )
                self._show(shown)
                log.debug("agent's client certificate was renewed")

    def _leaf_request(self) -> LeafRequest:
        settings = self._settings
        return LeafRequest(
            settings.identity.datacenter,
            agent=settings.identity.node_name,
            dns_names=settings.dns_names,
            addresses=settings.addresses,
            token=settings.token(),
        )

    async def keep_roots(self, cache: Cache) -> None:
        """Follow the CA of the mesh, and trust it."""
        async for roots in mesh_roots(cache, self._settings.identity.datacenter):
            pems = (*self._manual, *_pems(roots))
            if pems != self._tls.auto.ca_pems:
                self._show(replace(self._tls.auto, ca_pems=pems))


def _pems(roots: IndexedCARoots) -> tuple[str, ...]:
    return tuple(root.root_cert for root in roots.roots or ())


def _signers(cert: IssuedCert) -> list[str]:
    return authorities_of(cert.cert_pem)


def _is_invalid(pem: str) -> bool:
    return bool(facts_of(pem).validity.fault(time.time()))
