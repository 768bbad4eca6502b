"""Renews the certificates of this datacenter's agents, and records how far they have followed a rotation.

An agent is recognised by its listed key. This also works after its certificate has expired, or its root was
retired.
"""

from copy import replace

from proconsul.cluster.client_view import client_view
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
from proconsul.domain.federation.membership import Membership
from proconsul.domain.options import DCSpecificRequest
from proconsul.enrolment.agent_ca import listing
from proconsul.enrolment.agent_ca.signing import ca_state, issue, state_index
from proconsul.gossip.core.serf import MemberStatus
from proconsul.gossip.pool import GossipPool
from proconsul.pki.agent_proofs import claims_of, verify_request
from proconsul.rpc.table import Call, Empty
from proconsul.runtime.scheduler import checkpoint
from proconsul.runtime.workers import compute
from proconsul.server.context import ServerContext


class AgentRegistry:
    """The endpoints that concern single agents."""

    def __init__(self, context: ServerContext, lan: GossipPool) -> None:
        self._context = context
        self._lan = lan
        self._view: tuple[Membership | None, dict[str, str]] = None, {}

    async def renew(self, request: SignedRequest, _call: Call) -> TrustResponse:
        """Records the agent's step, and signs its key if it asks or if a rotation requires it."""
        context = self._context
        state = ca_state(context)
        index = state_index(context)
        trust = state.trust
        held, signer = await compute(verify_request, request, trust)
        if held.name.datacenter != context.datacenter:
            raise DomainError(f"{context.datacenter} renews no certificates of other datacenters")
        machine = await listing.recognise(context, held, request.listing)
        # A client could put a server's address into a certificate that no signer has issued.
        name = held.name if signer or machine.is_server else replace(held.name, addresses=())
        # A readmitted server is ahead of its datacenter, and must not return to the retired root.
        recorded = context.membership.current.trust
        latest_root = recorded.signing_root if recorded.roots else trust.signing_root
        current_ids = trust.signing_root.key_id, latest_root.key_id
        is_current = signer is not None and signer.root_id in current_ids
        has_confirmed = request.step == trust.step and (is_current or trust.phase is Phase.TRUST)
        chain = ""
        latest = held
        if signer is None or (
            (request.is_due or not is_current) and state.signer(trust.signing_root)
        ):
            chain = issue(context, name, request.csr, state).certificate
            latest = claims_of(chain)
            if latest.key_id != held.key_id:
                raise DomainError(
                    f"a renewal cannot change the key of {machine.node}: upgrade its agent"
                )
        record = AgentRecord(
            name, (held.key_id,), latest.issued_s, trust.step if has_confirmed else ""
        )
        await context.update_record(AGENTS, lambda _: record, machine.node)
        return TrustResponse(index=index, trust=trust, certificate=chain)

    async def servers(self, _request: Empty, _call: Call) -> dict[str, str]:
        """Returns the encoded rows by which clients recognise servers. Any server responds."""
        record = self._context.membership.refresh()
        if self._view[0] is not record:
            self._view = record, client_view(record, self._context.datacenter).encode()
        return self._view[1]

    async def progress(self, _request: DCSpecificRequest, _call: Call) -> Progress:
        """`AgentCA.Progress`."""
        return await self.report()

    async def report(self) -> Progress:
        """Lists the machines that have confirmed the step and those that have not.

        Gossip can excuse only a machine outside Raft, which catches up by its key if it is still there.
        """
        context = self._context
        await context.consistent_read()
        if (state := context.store.metadata.get(AGENT_CA).value) is None:
            return Progress()
        record = context.membership.refresh()
        trust = state.trust
        done = []
        waiting = []
        gone = []
        statuses = {member.name.lower(): member.status for member in self._lan.members()}
        peers = {server.name.lower() for server in context.raft_servers().replicas}
        members = {machine.node for machine in record.members(context.datacenter)}
        known = {
            machine.node
            for machine in record.machines.values()
            if machine.datacenter == context.datacenter
        }
        for node in sorted(known):
            status = statuses.get(node, MemberStatus.LEFT)
            confirmed = context.store.metadata.get(AGENTS, node).value
            if node not in members or (status is MemberStatus.LEFT and node not in peers):
                gone.append(node)
            elif confirmed is not None and confirmed.step == trust.step:
                done.append(node)
            else:
                waiting.append((node, str(status)))
            await checkpoint()
        has_signer = state.signer(trust.roots[-1]) is not None
        return Progress(
            trust=trust,
            has_signer=has_signer,
            done=tuple(done),
            waiting=tuple(waiting),
            gone=tuple(gone),
        )
