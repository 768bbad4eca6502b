"""Renews the certificates of this datacenter's agents, and records how far they have followed a rotation.

An agent is recognised by its key, which is pinned in its record. This also works after its certificate has
expired or its root was retired. Another key needs a newer certificate from a trusted signer, as an
invitation yields it.
"""

from __future__ import annotations

import asyncio
import logging
from functools import partial

from msgspec.structs import replace

from proconsul.domain.enrolment.agent_ca import (
    AGENT_CA,
    AGENTS,
    AgentRecord,
    Phase,
    Progress,
    SignedRequest,
    TrustResponse,
)
from proconsul.domain.errors import DomainError
from proconsul.domain.options import DCSpecificRequest
from proconsul.enrolment.agent_ca.signing import ca_state, issue, state_index
from proconsul.gossip.core.serf import MemberStatus
from proconsul.gossip.pool import GossipPool
from proconsul.pki.agent_ca import BACKDATE
from proconsul.pki.agent_proofs import AgentCertificate, claims_of, verify_request
from proconsul.rpc.table import Call
from proconsul.runtime.scheduler import checkpoint
from proconsul.runtime.workers import compute
from proconsul.server.context import ServerContext

log = logging.getLogger("proconsul.agent_ca")

UNUSED_KEYS_MAX = 8
"""Keys that were signed for an agent and that it has not used yet, since responses can be lost."""
FORGET_AFTER_S = 400 * 24 * 3600
"""An agent that has not renewed for this long needs an invitation. It exceeds the longest `cert_ttl`."""
FORGET_INTERVAL_S = 24 * 3600.0


class AgentRegistry:
    """The endpoints that concern single agents. They run on the leader."""

    def __init__(self, context: ServerContext, lan: GossipPool) -> None:
        self._context, self._lan = context, lan

    async def renew(self, request: SignedRequest, _call: Call) -> TrustResponse:
        """Records the agent's step, and signs its new key if it asks or if a rotation requires it."""
        context = self._context
        state, index = ca_state(context), state_index(context)
        trust = state.trust
        held, signer = await compute(verify_request, request, trust)
        if held.name.datacenter != context.datacenter:
            raise DomainError(f"{context.datacenter} renews no certificates of other datacenters")
        node = held.name.node.lower()
        recognise = partial(self._recognise, held, is_vouched=signer is not None)
        recognise(context.store.metadata.get(AGENTS, node).value)
        is_current = signer is not None and signer.root_id == trust.signing_root.key_id
        has_confirmed = request.step == trust.step and (is_current or trust.phase is Phase.TRUST)
        chain = ""
        if (request.is_due or not is_current) and state.signer(trust.signing_root):
            chain = issue(context, held.name, request.csr, state).certificate

        def change(old: AgentRecord | None) -> AgentRecord:
            record = replace(recognise(old), step=trust.step if has_confirmed else "")
            if not chain:
                return record
            unused = (*record.key_ids[1:], claims_of(chain).key_id)[-UNUSED_KEYS_MAX:]
            return replace(record, key_ids=(held.key_id, *unused), since_s=self._since_now(record))

        await context.update_record(AGENTS, change, node)
        return TrustResponse(index=index, trust=trust, certificate=chain)

    def _recognise(
        self, held: AgentCertificate, record: AgentRecord | None, *, is_vouched: bool
    ) -> AgentRecord:
        """Returns the record with the agent's key first. Raises `DomainError` if it is not that agent."""
        if record is not None and record.name == held.name and held.key_id in record.key_ids:
            is_same = record.key_ids[0] == held.key_id
            return record if is_same else replace(record, key_ids=(held.key_id,))
        if not is_vouched:
            reason = "has no trusted signer"
        elif held.issued_s < self._now_s() - FORGET_AFTER_S:
            reason = "is too old"
        elif record is not None and held.issued_s <= record.since_s:
            reason = "was replaced by a newer one" if record.key_ids else "is revoked"
        else:
            return AgentRecord(held.name, (held.key_id,), held.issued_s)
        raise DomainError(
            f"the certificate of {held.name.node[:255]!r} {reason}; enrol the machine again with"
            f" `proconsul federation invite {self._context.datacenter}` and `proconsul setup -join`"
        )

    def _now_s(self) -> int:
        return self._context.unix_ns() // 10**9

    def _since_now(self, record: AgentRecord) -> int:
        """Returns a time that excludes all earlier certificates, also from a signer whose clock is ahead."""
        now = self._now_s()
        return max(now, min(record.since_s, now + int(BACKDATE.total_seconds())))

    async def progress(self, _request: DCSpecificRequest, _call: Call) -> Progress:
        """Lists the members that have confirmed the step and those that have not."""
        await self._context.consistent_read()
        metadata = self._context.store.metadata
        if (state := metadata.get(AGENT_CA).value) is None:
            return Progress()
        trust, done, waiting, gone = state.trust, [], [], []
        for member in self._lan.members():
            node = member.name.lower()
            record = metadata.get(AGENTS, node).value
            if member.status is MemberStatus.LEFT or (record is not None and not record.key_ids):
                gone.append(node)
            elif record is not None and record.step == trust.step:
                done.append(node)
            else:
                waiting.append((node, str(member.status)))
            await checkpoint()
        has_signer = state.signer(trust.roots[-1]) is not None
        return Progress(trust, has_signer, tuple(done), tuple(sorted(waiting)), tuple(gone))

    async def forget_old(self) -> None:
        """A leader routine that deletes the records of agents that are long gone."""

        def unless_old(record: AgentRecord | None) -> AgentRecord | None:
            return record if record and record.since_s >= self._now_s() - FORGET_AFTER_S else None

        while True:
            await asyncio.sleep(FORGET_INTERVAL_S)
            for record in self._context.store.metadata.all(AGENTS).value:
                if unless_old(record) is None:
                    await self._context.update_record(AGENTS, unless_old, record.name.node.lower())
