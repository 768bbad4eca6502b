"""Gives a server whose root was retired a current certificate for its listed key.

A renewal needs the leader of the server's own datacenter, which may have a disk from before the rotation,
too. So the server asks any other that has refused it. Neither side trusts a retired root for that.

Readmission uses a connection for enrolment, and so needs neither a leader nor gossip. The server gets the
endorsed roots, its datacenter's generations and a certificate, or else its own revocation. It discards the
certificate if its own record has an enrolment that the peer lacks, since a stolen signer may have made that.
Until its revocation, a server's key gets certificates in this way through the gateways, for any IP address.

If the disks of a quorum return from before a rotation, their leader is readmitted, and catches up or learns
of a later generation. If it reaches no server whose key it knows, or has enrolled a machine meanwhile, the
others' status asks for a rotation that skips it.

See docs/design/certificates.md.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import aclosing

from proconsul.domain.base import decode, encode
from proconsul.domain.enrolment.agent_ca import AGENT_CA, Readmission, SignedRequest, Trust
from proconsul.domain.errors import DomainError
from proconsul.domain.federation.generations import attested
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_rows import ListedMachine
from proconsul.domain.federation.trust_policy import TrustPolicy
from proconsul.enrolment.agent_ca.signing import issue
from proconsul.net.tls_config import TlsConfig, TlsContexts
from proconsul.pki import agent_ca
from proconsul.pki.agent_listings import signer_of, verify_signatures
from proconsul.pki.agent_proofs import (
    AgentCertificate,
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
from proconsul.util.errors import ProconsulError
from proconsul.util.throttle import LogDeduplicator

log = logging.getLogger("proconsul.agent_ca")

CALL_S = 5.0
RESPONSE_BYTES_MAX = 16 << 20
_REFUSAL = (
    "this is no listed server of a datacenter that has started; enrol it again with"
    " `proconsul federation invite` and `proconsul setup -join`"
)


def listed_server(record: Membership, held: AgentCertificate) -> ListedMachine:
    """Returns the server that a certificate claims to be, even a revoked one. Raises `DomainError`."""
    name = held.name
    machine = record.machine(name.datacenter, name.node, held.key_id)
    if not (machine and machine.is_server and name.is_server):
        raise DomainError(_REFUSAL)
    return machine


def check_readmission(record: Membership, policy: TrustPolicy, machine: ListedMachine) -> None:
    """Raises `DomainError` unless a listed server may get a current certificate."""
    if record.roles.is_branch(policy.datacenter) and machine.datacenter != policy.datacenter:
        raise DomainError(f"{policy.datacenter} is a branch, and readmits only its own servers")
    # A rotation voids the enrolments of a datacenter that has never started.
    started = {signer.datacenter for signer in record.trust.signers if not signer.revoked}
    if not (record.is_active(machine, policy.datacenter) and machine.datacenter in started):
        raise DomainError(_REFUSAL)


async def readmit(context: ServerContext, request: SignedRequest, _call: Call) -> Readmission:
    """Responds on any server, and changes no state. Raises `ProconsulError` unless the key is listed."""
    record = context.membership.refresh()
    held = claims_of(request.certificate)
    name = held.name
    machine = listed_server(record, held)
    await compute(verify_request, request, Trust())
    if revocation := record.notice_for(held.key_id, name.datacenter):
        return Readmission(Membership.of(revocation).encode())
    check_readmission(record, context.membership.policy, machine)
    rows = Membership.of(*record.latest_endorsements(), *attested(record, name.datacenter)).encode()
    state = context.store.metadata.get(AGENT_CA).value
    signer = state.signer(state.trust.signing_root) if state else None
    if signer is None or signer.root not in record.trust.roots:
        return Readmission(rows)  # A disk from the middle of the rotation has the signer itself.
    chain = issue(context, name, request.csr).certificate
    if claims_of(chain).key_id != held.key_id:
        raise DomainError("a server is readmitted only with its listed key")
    log.info("readmitted a server: node=%s datacenter=%s", name.node, name.datacenter)
    if record.roles.is_branch(name.datacenter):
        return Readmission(rows, chain)
    # Without these, the machines that were pruned during its absence would seem to be planted.
    rows |= Membership(tombstones=record.tombstones).encode()
    return Readmission(rows, chain, {key: row.enrolled_s for key, row in record.machines.items()})


def _is_self_reported(record: Membership, machine: ListedMachine) -> bool:
    """Returns True for a row that a branch has made. It can show one to this server and to no other."""
    is_branch = record.roles.is_branch
    signers = {row.key_id for row in record.trust.signers if not is_branch(row.datacenter)}
    return is_branch(machine.datacenter) and signer_of(machine) not in signers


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
        try:
            async with asyncio.timeout(2 * CALL_S), self._requesting:
                if self._tls.certificate_pem == refused:
                    await self.apply(to.datacenter, await self._call(to))
        except (ProconsulError, OSError) as error:
            reason = str(error) or "timeout"
            now = asyncio.get_running_loop().time()
            if self._failures.should_log(f"{to.datacenter} {reason}", now):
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

    async def apply(self, sender: str, response: Readmission) -> None:
        """Uses the response of a listed server in `sender`. Raises `ProconsulError`, `OSError`."""
        context = self._context
        record = context.membership.current
        if record.roles.is_other_branch(sender, here=context.datacenter):
            raise DomainError("it is a branch")
        rows = Membership.decode(response.rows or {})
        issuers = record.roles.issuers(context.config.identity.primary_datacenter)
        # Revocations and tombstones grant nothing, and `well_formed` checks the signatures of generations.
        accepted = Membership(
            revocations=rows.revocations, generations=rows.generations, tombstones=rows.tombstones
        )
        accepted = accepted.merged(verify_signatures(record, rows, issuers))
        context.membership.learn_from(sender, accepted)
        if not response.certificate:
            raise DomainError("our key is revoked" if rows.revocations else "it has no signer")
        # The thief of a retired signer may have listed a key here, which the others would then trust.
        # They trust no branch, which also enrols machines while it is cut off.
        record = context.membership.current
        for machine in () if context.is_branch else record.members():
            is_unknown = machine.enrolled_s > (response.enrolled_s or {}).get(machine.id, -1)
            if is_unknown and not _is_self_reported(record, machine):
                raise DomainError(
                    f"it does not know the enrolment of {machine.datacenter}/{machine.node}. Check `proconsul"
                    " machines list` here, and follow docs/how-to/runbooks/lost-datacenter.md"
                )
        self._check_chain(response.certificate)
        await self._install(response.certificate)
        log.warning("this server's root was retired, and %s has certified it again", sender)

    def _check_chain(self, chain: str) -> None:
        """Raises `ProconsulError` unless this server could start with that chain."""
        content = chain + self._tls.key_pem
        TlsContexts(TlsConfig(cert_pem=content, key_pem=content))
        trust = self._context.membership.current.trust
        offered, signer = verify_request(sign_request(SignedRequest(), content), trust)
        held = claims_of(self._tls.certificate_pem)
        if signer is None or (offered.name, offered.key_id) != (held.name, held.key_id):
            raise CertificateError(
                "the certificate is for another machine, or from an unknown signer"
            )
        check_valid(chain, utc(self._context.unix_ns()))
