"""Gives a server whose root was retired a current certificate for its listed key (ADR 21).

A renewal needs the leader of the server's own datacenter, which may have a disk from before the rotation,
too. So the server asks any other that has refused it. Neither side trusts a retired root for that.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import aclosing

from proconsul.cluster.peer_admission import PeerAdmission
from proconsul.domain.base import decode, encode
from proconsul.domain.enrolment.agent_ca import AGENT_CA, Readmission, SignedRequest, Trust
from proconsul.domain.errors import DomainError
from proconsul.domain.federation.generations import attested
from proconsul.domain.federation.membership import Membership
from proconsul.enrolment.agent_ca.signing import issue
from proconsul.net.tls_config import TlsContexts
from proconsul.pki import agent_ca
from proconsul.pki.agent_listings import vouched
from proconsul.pki.agent_proofs import (
    check_valid,
    claims_of,
    sign_request,
    verify_request,
)
from proconsul.pki.certificates import CertificateError, utc
from proconsul.rpc import methods
from proconsul.rpc.client.connection import RpcClientStream
from proconsul.rpc.dialer import Destination, Dialer, Purpose
from proconsul.rpc.table import Call
from proconsul.runtime.workers import compute
from proconsul.server.context import ServerContext
from proconsul.server.membership_validation import well_formed
from proconsul.util.errors import ProconsulError
from proconsul.util.throttle import LogDeduplicator

log = logging.getLogger("proconsul.agent_ca")

CALL_S = 5.0
RESPONSE_BYTES_MAX = 4 << 20


async def readmit(context: ServerContext, request: SignedRequest, _call: Call) -> Readmission:
    """Responds on any server, and changes no state. Raises `ProconsulError` unless the key is listed."""
    held, _ = await compute(verify_request, request, Trust())
    name = held.name
    record = context.membership.refresh()
    if ended := record.notice_for(held.key_id):
        return Readmission(Membership.of(ended).encode())
    admission = PeerAdmission(record, context.config.identity)
    problem = admission.key_problem(name.datacenter, name.node, held.key_id, is_server=True)
    # A rotation voids the enrolments of a datacenter that has never started.
    has_started = any(
        row.datacenter == name.datacenter and not row.revoked for row in record.trust.signers
    )
    if problem or not (record.is_strict and name.is_server and has_started):
        raise DomainError(
            "this is no listed server of a datacenter that has started; enrol it again with"
            " `proconsul federation invite` and `proconsul setup -join`"
        )
    rows = Membership.of(*record.latest_endorsements(), *attested(record, name.datacenter)).encode()
    state = context.store.metadata.get(AGENT_CA).value
    signer = state.signer(state.trust.signing_root) if state else None
    if signer is None or signer.root not in record.trust.roots:
        return Readmission(rows)  # A disk from the middle of the rotation has the signer itself.
    chain = issue(context, name, request.csr).certificate
    if claims_of(chain).key_id != held.key_id:
        raise DomainError("a server is readmitted only with its listed key")
    log.warning("readmitted a server: node=%s datacenter=%s", name.node, name.datacenter)
    return Readmission(rows, chain)


class ReadmissionClient:
    """The side of the server that is refused. Its roots stay until its own leader replaces them."""

    def __init__(
        self,
        context: ServerContext,
        tls: TlsContexts,
        dialer: Dialer,
        install: Callable[[str], Awaitable[None]],
    ) -> None:
        """`dialer` accepts only listed servers, and `install` puts a certificate chain into use."""
        self._context = context
        self._tls = tls
        self._dialer = dialer
        self._install = install
        self._requesting = asyncio.Lock()
        self._failures = LogDeduplicator()

    async def request(self, to: Destination) -> None:
        """Asks a server that does not know our root. Failures are logged, and the next refusal retries."""
        refused = self._tls.certificate_pem
        async with self._requesting:
            if self._tls.certificate_pem != refused:
                return
            try:
                await self._apply(to, await self._call(to))
            except (ProconsulError, OSError) as error:
                if self._failures.should_log("", asyncio.get_running_loop().time()):
                    reason = str(error) or "timeout"
                    log.warning("%s does not readmit this server: %s", to.datacenter, reason)

    async def _call(self, to: Destination) -> Readmission:
        key = self._tls.key_pem
        request = SignedRequest(csr=agent_ca.signing_request(key))
        body = encode(sign_request(request, self._tls.certificate_pem + key))
        deadline = asyncio.get_running_loop().time() + CALL_S
        stream = await self._dialer.dial(to, Purpose.ENROLMENT, deadline)
        async with aclosing(stream), asyncio.timeout(CALL_S):
            client = RpcClientStream(stream, RESPONSE_BYTES_MAX)
            return decode(await client.call(methods.AGENT_CA_READMIT.name, body), Readmission)

    async def _apply(self, to: Destination, response: Readmission) -> None:
        context = self._context
        record = context.membership.current
        rows = Membership.decode(response.rows or {})
        issuers = record.roles.issuers(context.config.identity.primary_datacenter)
        # Revocations grant nothing, and `well_formed` checks the signatures of generations.
        believed = Membership(revocations=rows.revocations, generations=rows.generations)
        believed = believed.merged(vouched(record, rows, issuers))
        context.membership.learn(well_formed(context, to.datacenter, believed))
        if not response.certificate:
            raise DomainError("our key is revoked" if rows.revocations else "it has no signer")
        held = claims_of(self._tls.certificate_pem)
        offered = claims_of(response.certificate)
        if (offered.name, offered.key_id) != (held.name, held.key_id):
            raise CertificateError("the certificate was issued for another machine")
        check_valid(response.certificate, utc(context.unix_ns()))
        await self._install(response.certificate)
        log.warning("this server's root was retired, and %s has certified it again", to.datacenter)
