"""The certificate that this server shows to peers, from the mesh CA (`agent/consul/servercert`).

It is requested only once the datacenter has generated a peering token, and then kept until the agent stops.
"""

import asyncio
import logging
import ssl

from proconsul.domain.system_metadata import SERVER_TOKEN
from proconsul.mesh.ca.leaf import LeafManager
from proconsul.mesh.ca.leaf_request import LeafRequest
from proconsul.net import trust
from proconsul.net.tls_config import VERSIONS
from proconsul.runtime.backoff import Backoff
from proconsul.server.context import ServerContext
from proconsul.util.errors import ProconsulError
lazy from proconsul.pki.ca import chain

log = logging.getLogger("proconsul.peering")

TOKEN_POLL_S = 10.0
"""How often the servers' ACL token is read again. Each new leader replaces it."""
RETRY_S_MIN = 0.05
RETRY_S_MAX = 5.0
QUIET_FAILURES = 6
"""This many failures are not logged, because a leader or its token may not exist yet."""


class ServerCertificate:
    """The TLS context for peers. `renew` must run for as long as `tls` is used."""

    def __init__(self, context: ServerContext, leaves: LeafManager) -> None:
        self._context = context
        self._leaves = leaves
        self._current: ssl.SSLContext
        self._obtained = asyncio.Event()

    async def tls(self) -> ssl.SSLContext:
        """Returns the context for the next handshake. It waits for the first certificate."""
        await self._obtained.wait()
        return self._current

    async def renew(self) -> None:
        """Follows renewals and rotations of the CA, until cancelled."""
        context = self._context
        backoff = Backoff(RETRY_S_MIN, RETRY_S_MAX)
        held = ""
        index = 0
        while True:
            token = context.store.metadata.row(SERVER_TOKEN).value
            request = LeafRequest(context.datacenter, is_server=True, token=token)
            try:
                leaf = (await self._leaves.get(request, index, TOKEN_POLL_S)).cert
                if leaf.cert_pem != held:
                    chain = self._chain(leaf.cert_pem)
                    self._current = await asyncio.to_thread(self._load, chain, leaf.private_key_pem)
                    self._obtained.set()
                held = leaf.cert_pem
                index = leaf.modify_index
                backoff.reset()
            except (ProconsulError, TimeoutError) as error:
                if backoff.failures == QUIET_FAILURES:
                    log.warning("cannot get the certificate for peers, will retry: %s", error)
                await backoff.wait()

    def _chain(self, leaf_pem: str) -> str:
        """Adds the cross-signed certificates of earlier roots, for peers that have missed rotations."""
        roots = self._context.store.connect.roots().value
        pems = (pem for root in roots for pem in root.intermediate_certs or ())
        return chain(leaf_pem, "", [pem for pem in pems if pem.strip() not in leaf_pem])

    def _load(self, chain: str, key_pem: str) -> ssl.SSLContext:
        """Peers have no certificates, so `verify_incoming` does not apply."""
        context = trust.server_context((), verify=False)
        context.minimum_version = VERSIONS[self._context.config.tls_grpc.min_version]
        context.set_alpn_protocols(["h2"])
        context.options |= ssl.OP_NO_RENEGOTIATION
        trust.load_pair(context, chain, key_pem)
        return context
