"""Keeps a datacenter's keys, and the step that its agents carry out, in line with the membership record.

It never creates or retires a root. A datacenter that lacks a signer makes a key, and any datacenter with a
signer under that root certifies it.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from copy import replace

from proconsul.domain.enrolment.agent_ca import (
    AGENT_CA,
    AgentCaState,
    Progress,
    Root,
    SignedRequest,
    Signer,
)
from proconsul.domain.errors import DomainError
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_rows import Revoked
from proconsul.enrolment.agent_ca.signers import certify
from proconsul.enrolment.agent_ca.signing import (
    ca_state,
    commit_trust,
    update_state,
    valid_signer,
)
from proconsul.gossip.core.serf import MemberStatus
from proconsul.net.tls_config import TlsContexts
from proconsul.pki import agent_ca
from proconsul.pki.agent_proofs import check_valid, claims_of, sign_request
from proconsul.pki.certificates import load_certificate, pem_of, utc
from proconsul.rpc import methods
from proconsul.server.context import ServerContext
from proconsul.util.errors import ProconsulError
from proconsul.util.refusal import Refusal
from proconsul.util.throttle import LogDeduplicator

log = logging.getLogger("proconsul.agent_ca")

RETRY_S = 2.0
CALL_S = 5.0
POLL_S = 0.25
STEP_S_MAX = 20.0


class TrustFollower:
    """`run` is a routine of every datacenter's leader."""

    def __init__(
        self, context: ServerContext, tls: TlsContexts, report: Callable[[], Awaitable[Progress]]
    ) -> None:
        self._context = context
        self._tls = tls
        self._report = report
        self._membership = context.membership
        self.lock = asyncio.Lock()
        """Hold it between storing a key and publishing its root, or the key is dropped."""
        self._keys: dict[Root, str] = {}
        """They are kept over failed attempts, because the primary records each."""

    async def run(self) -> None:
        """Follows each change of the record, until it is cancelled."""
        logged = LogDeduplicator()
        while True:
            record = self._membership.refresh()
            try:
                if record.trust.roots and self._may_hold_keys(record):
                    await self._follow(record)
            except (ProconsulError, TimeoutError) as error:
                if logged.should_log(str(error), asyncio.get_running_loop().time()):
                    log.warning("cannot follow the agents' CA: %s", error)
                await self._membership.next_change(record, RETRY_S)
            else:
                await self._membership.next_change(record)

    def _may_hold_keys(self, record: Membership) -> bool:
        """Returns False if this leader is itself revoked, or its datacenter removed."""
        identity = self._context.config.identity
        key_id = claims_of(self._tls.certificate_pem).key_id
        machine = record.machine(identity.datacenter, identity.node_name, key_id)
        return (
            record.is_active(machine)
            if machine
            else identity.datacenter not in record.roles.removed
            and not record.revocation(Revoked.KEY, key_id)
        )

    async def _follow(self, record: Membership) -> None:
        await self._context.update_record(
            AGENT_CA, lambda old: old or AgentCaState(record.trust.pruned())
        )
        await self._publish()
        await self._revoke_exposed(record)
        problems = [
            await self._try_to_obtain(root)
            for root in dict.fromkeys((record.trust.signing_root, record.trust.roots[-1]))
        ]
        while await self.take_step():
            await self._await_agents()
        if problem := next(filter(None, problems), None):
            raise DomainError(f"{problem}; see `proconsul tls ca status`")

    async def _publish(self) -> None:
        """Announces new keys. The primary also revokes the signers of removed datacenters for ever."""
        context = self._context
        record = self._membership.refresh()
        trust = record.trust
        known = {signer.key_id for signer in record.trust.signers}
        if context.config.identity.is_primary:
            trust = trust.revoking(record.roles.removed)
        new = (
            own
            for own in ca_state(context).signers
            if own.key_id not in known and own.root in trust.roots
        )
        await commit_trust(
            context, trust.with_signers(*(own.public(context.datacenter) for own in new))
        )

    async def _revoke_exposed(self, record: Membership) -> None:
        """Revokes all signers that a revoked server held. Another datacenter may not have known them all.

        The last row names the server's own key as a signer, and marks that this was done.
        """
        name = self._context.datacenter
        for machine in record.servers():
            cause = machine.datacenter == name and record.revocation(Revoked.KEY, machine.key_id)
            if cause and not record.revocation(Revoked.SIGNER, machine.key_id):
                held = [
                    own.key_id
                    for own in self._membership.current.valid_signers()
                    if own.datacenter == name
                ]
                await self._membership.commit(
                    *(
                        replace(cause, kind=Revoked.SIGNER, subject=key)
                        for key in (*held, machine.key_id)
                    )
                )

    async def _try_to_obtain(self, root: Root) -> Refusal | None:
        """Makes sure that there is a valid signer under `root`. Returns the reason if that fails."""
        context = self._context
        if valid_signer(self._membership.current, ca_state(context), root):
            return None
        key = self._keys.setdefault(root, agent_ca.new_key())
        try:
            chain = await self._certified(root, agent_ca.signing_request(key))
        except ProconsulError as error:
            return Refusal(f"{context.datacenter} has no signer: {error}")
        del self._keys[root]
        own = load_certificate(chain)
        signer = Signer(
            root=root, key_id=agent_ca.key_id_of(own), certificate=pem_of(own), chain=chain, key=key
        )
        await update_state(context, lambda state: replace(state, signers=(*state.signers, signer)))
        await self._publish()
        return None

    async def _certified(self, root: Root, csr: str) -> str:
        """Returns the chain for a new signer. A revoked signer can still certify its successor."""
        context = self._context
        if ca_state(context).signer(root):
            return certify(context, root.key_id, context.datacenter, csr)
        record = self._membership.current
        primary = context.config.identity.primary_datacenter
        holders = {
            signer.datacenter for signer in record.trust.signers if signer.root_id == root.key_id
        }
        holders -= {context.datacenter, *record.roles.removed, *record.roles.branches}
        request = sign_request(
            SignedRequest(csr=csr, root_id=root.key_id),
            self._tls.certificate_pem + self._tls.key_pem,
        )
        problems = []
        for name in sorted(holders, key=lambda name: (name != primary, name)):
            try:
                async with asyncio.timeout(CALL_S):
                    response = await context.call(
                        methods.AGENT_CA_SIGN_INTERMEDIATE, replace(request, datacenter=name)
                    )
                check_valid(response.certificate, utc(context.unix_ns()))
            except (ProconsulError, TimeoutError) as error:
                problems.append(f"{name}: {str(error) or 'timeout'}")
            else:
                return response.certificate
        raise DomainError("; ".join(problems) or "no other datacenter has one")

    async def take_step(self) -> bool:
        """Moves the agents' step towards the record. Returns True if the primary does not wait for it."""
        context = self._context
        async with self.lock:
            before = ca_state(context).trust
            record = self._membership.refresh()
            state = await update_state(
                context, lambda old: _followed(old, record, context.datacenter)
            )
        is_alone = (
            state.trust.step != record.trust.step or context.datacenter in record.trust.skipped
        )
        return is_alone and state.trust.step != before.step

    async def _await_agents(self) -> None:
        """Waits for the live agents. Any that are late catch up by their keys."""
        if (
            agent_ca.oldest_generation(self._tls.authority_pems[0])
            > ca_state(self._context).trust.roots[0].generation
        ):
            return  # this server was enrolled under a later root, and accepts no earlier step
        deadline = asyncio.get_running_loop().time() + STEP_S_MAX
        while asyncio.get_running_loop().time() < deadline:
            if str(MemberStatus.ALIVE) not in dict((await self._report()).waiting).values():
                return
            await asyncio.sleep(POLL_S)


def _followed(state: AgentCaState, record: Membership, datacenter: str) -> AgentCaState:
    """Returns the next step, with the valid keys first, and without retired keys or those of others."""
    trust = state.next_step(record.trust)
    valid = record.valid_signers()
    roots = {*trust.roots, *record.trust.roots}
    ours = {signer.key_id for signer in record.trust.signers if signer.datacenter == datacenter}
    kept = [own for own in state.signers if own.root in roots and own.key_id in ours]
    return AgentCaState(
        trust, tuple(sorted(kept, key=lambda own: own.public(datacenter) not in valid))
    )
