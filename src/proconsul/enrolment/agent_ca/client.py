"""Keeps the certificate and the trusted roots of an agent with `agent_ca.enabled` current.

The agent checks in with its servers when it starts, when the CA changes, and when about half of its
certificate's life is over. It keeps its key. Everything is on disk and in use before
the agent confirms it.

A machine that was off past expiry, or through rotations, finds servers by gossip and calls without a client
certificate. Tokens play no part. It installs no certificate that is invalid by its own clock. A machine whose
root has expired verifies nobody. With an invitation, `setup -join` then has its present key certified, so its
data, grants and tokens stay.

See docs/design/certificates.md.
"""

import asyncio
import logging
import random
import time
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path

from proconsul.cluster import tls_files
from proconsul.cluster.identity import Identity
from proconsul.cluster.router import Router
from proconsul.domain.base import decode, encode
from proconsul.domain.enrolment.agent_ca import (
    AgentName,
    Issued,
    SignedRequest,
    Trust,
    TrustResponse,
)
from proconsul.domain.errors import ReplacedError
from proconsul.domain.federation.membership import MACHINES
from proconsul.domain.options import DCSpecificRequest
from proconsul.net.tls_config import TlsContexts
from proconsul.pki import agent_ca
from proconsul.pki.agent_proofs import check_valid, claims_of, sign_request
from proconsul.pki.certificates import CertificateError
from proconsul.rpc import methods
from proconsul.rpc.caller import RpcCaller
from proconsul.rpc.client.insecure import InsecureCaller
from proconsul.rpc.client.pool import ConnectionPool
from proconsul.rpc.dialer import Destination
from proconsul.runtime import atomic_file
from proconsul.runtime.backoff import Backoff
from proconsul.runtime.wall_clock import until_clock_jumps
from proconsul.util import defaults
from proconsul.util.errors import ConfigError, ProconsulError
from proconsul.util.throttle import LogDeduplicator
from proconsul.util.validity import Validity

log = logging.getLogger("proconsul.agent.certificates")

RENEW_AT_SHARE = (0.4, 0.5)
"""The range spreads the agents' renewals, and ends before `CertificateWatch` warns."""
RESCUE_AT_SHARE = 0.8
RETRY_S_MIN = 0.5
RETRY_S_MAX = 10.0
WAIT_S = 300.0
CALL_S = 10.0
DRAIN_S = 2.0


class CertificateRenewer:
    """`run` works until it is cancelled."""

    def __init__(
        self,
        tls: TlsContexts,
        call: RpcCaller,
        router: Router,
        pool: ConnectionPool,
        identity: Identity,
        data_dir: Path,
        source: str,
        reload: Callable[[], None],
        issue: Callable[[AgentName, str], Issued] | None = None,
    ) -> None:
        """Raises `ProconsulError` if the certificate is not this agent's.

        `source` is the IP address to dial from, and `reload` puts the files into use. Only servers have
        `issue`, which signs without a leader.
        """
        self._tls = tls
        self._call_servers = call
        self._router = router
        self._pool = pool
        self._datacenter = identity.datacenter
        self._node = identity.node_name
        self._data_dir = data_dir
        self._reload = reload
        self._issue = issue
        self._without_certificate = InsecureCaller(tls, identity.domain, source)
        self._rng = random.SystemRandom()
        self._share = self._rng.uniform(*RENEW_AT_SHARE)
        self._renewed_s = 0.0
        self._listing = MACHINES.encode(tls_files.read_listing(data_dir))
        self._trust: Trust | None = None
        """The state of the CA that this process has carried out completely."""
        self._accepted_since = agent_ca.oldest_generation(self._bundle)
        """The generation of the oldest root under which open connections may have been verified."""
        name = claims_of(tls.certificate_pem).name
        own = identity.datacenter, identity.node_name.lower(), issue is not None
        if (name.datacenter, name.node.lower(), name.is_server) != own:
            raise ConfigError(
                f"the certificate in {data_dir} is for the {'server' if name.is_server else 'client'}"
                f" {name.node} in {name.datacenter}; set node_name, datacenter and server accordingly,"
                " or enrol this machine again with `proconsul setup -join`"
            )

    @property
    def _bundle(self) -> str:
        return "".join(self._tls.authority_pems)

    async def run(self, on_replaced: Callable[[], None] = lambda: None) -> None:
        """Checks in whenever it is necessary, and retries with backoff."""
        backoff = Backoff(RETRY_S_MIN, RETRY_S_MAX, jitter=0.5, rng=self._rng)
        logged = LogDeduplicator()
        while True:
            try:
                await self._rescue()
                if index := await self.check_in():
                    backoff.reset()
                    await self._wait(index)
            except ReplacedError:
                on_replaced()
                await backoff.wait()
            except (ProconsulError, OSError) as error:
                # The first failures are usual while the agent starts, or during an election.
                if backoff.failures > 2 and logged.should_log(str(error), time.monotonic()):
                    log.warning("cannot check in with the agents' CA: %s", str(error) or "timeout")
                await backoff.wait()

    def _seconds_until(self, share: float) -> float:
        """Returns the time until this share of the certificate's life is over; 0 if it is not valid."""
        held = claims_of(self._tls.certificate_pem)
        now = time.time()
        if Validity(held.issued_s - agent_ca.BACKDATE.total_seconds(), held.ends_s).fault(now):
            return 0.0
        # Counting from the arrival keeps an agent whose clock is ahead from renewing without pause.
        begins = max(held.issued_s, self._renewed_s if self._renewed_s <= now else 0)
        return max(0.0, begins + share * (held.ends_s - begins) - now)

    async def _wait(self, index: int) -> None:
        """Returns when the CA has changed or the certificate is due."""
        while left_s := self._seconds_until(self._share):
            request = DCSpecificRequest(
                datacenter=self._datacenter,
                min_query_index=index,
                max_query_time_ns=int(min(left_s + 0.01, WAIT_S) * 1e9),
            )
            with suppress(TimeoutError):  # a query that is repeated elsewhere would wait anew
                async with asyncio.timeout(left_s + 1), until_clock_jumps():
                    if (await self._call_servers(methods.AGENT_CA_TRUST, request)).index != index:
                        return

    async def check_in(self, to: Destination | None = None) -> int:
        """Returns the CA's index, or 0 if something has changed that the agent still has to confirm.

        `to` is a server that gossip does not know. Raises `ProconsulError`, `OSError`.
        """
        key = self._tls.key_pem
        request = SignedRequest(
            datacenter=self._datacenter,
            csr=agent_ca.signing_request(key),
            step=self._trust.step if self._trust else "",
            is_due=not self._seconds_until(self._share),
            listing=self._listing,
        )
        signed = sign_request(request, self._tls.certificate_pem + self._tls.key_pem)
        response = await (self._call_without_certificate(to, signed) if to else self._call(signed))
        if response.certificate or response.trust != self._trust:
            await self._apply(response)
        if response.certificate or response.trust.step != request.step:
            return 0
        if request.is_due:
            raise CertificateError(f"{self._datacenter} has no signer; see its leader's log")
        return response.index

    async def _call(self, request: SignedRequest) -> TrustResponse:
        """Asks as usual, and else without a client certificate, since the servers may refuse ours."""
        method = methods.AGENT_CA_RENEW
        try:
            check_valid(request.certificate, datetime.now(UTC))
            async with asyncio.timeout(CALL_S):
                return await self._call_servers(method, request)
        except ProconsulError, TimeoutError:
            own = self._node
            known = [server.destination for server in self._router.candidates(self._datacenter)]
            if not (others := [server for server in known if server.node != own]):
                raise
        return await self._call_without_certificate(self._rng.choice(others), request)

    async def _call_without_certificate(
        self, to: Destination, request: SignedRequest
    ) -> TrustResponse:
        method = methods.AGENT_CA_RENEW
        deadline = asyncio.get_running_loop().time() + CALL_S
        body = await self._without_certificate.call(to, method.name, encode(request), deadline)
        return decode(body, TrustResponse)

    async def _apply(self, response: TrustResponse) -> None:
        trust = response.trust
        chain = response.certificate
        now = datetime.now(UTC)
        oldest = trust.roots[0].generation
        if oldest < agent_ca.oldest_generation(self._bundle):
            raise CertificateError("the servers offer a root that was retired; see their log")
        check_valid(trust.roots[-1].certificate, now)
        if chain:
            check_valid(chain, now)
        if chain or trust.bundle != self._bundle:
            await self._install(Issued(chain or self._tls.certificate_pem, trust.bundle))
        if oldest > self._accepted_since:
            await self._close_old_connections()
        self._trust = trust
        self._accepted_since = oldest

    async def _install(self, issued: Issued) -> None:
        before = self._tls.certificate_pem
        await asyncio.to_thread(tls_files.install, self._data_dir, self._tls.key_pem, issued)
        self._reload()
        if self._tls.certificate_pem != before:
            self._renewed_s = time.time()

    async def replace_certificate(self, chain: str) -> None:
        """Puts a chain for the present key into use, and leaves the roots alone. Raises `OSError`."""
        path = self._data_dir / defaults.AGENT_CERT_FILE
        await asyncio.to_thread(atomic_file.write, path, chain + self._tls.key_pem)
        self._reload()

    async def _close_old_connections(self) -> None:
        """Ends the connections that were made while a retired root was trusted.

        Peers retire it at about the same time. After the first pause, they keep new connections, and calls
        in flight end during the second.
        """
        withdrawn = self._tls.mark_connections()
        await asyncio.sleep(DRAIN_S)
        for datacenter in self._router.datacenters():
            self._pool.retire(datacenter)
        await asyncio.sleep(DRAIN_S)
        withdrawn.set()

    async def _rescue(self) -> None:
        """Lets a server extend its own certificate, because Raft needs valid ones to elect a leader."""
        if self._issue is None or self._seconds_until(RESCUE_AT_SHARE):
            return
        chain = self._tls.certificate_pem
        key = self._tls.key_pem
        with suppress(ProconsulError):  # another server may be able to sign
            issued = self._issue(claims_of(chain).name, agent_ca.signing_request(key))
            await self._install(Issued(issued.certificate, self._bundle))
            log.warning(
                "this server has extended its own certificate, which was not renewed in time"
            )
