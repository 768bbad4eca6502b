"""The subsystem of the agents' CA. Without `agent_ca.enabled`, it runs nothing and refuses every call."""

from copy import replace
from functools import partial
from typing import NoReturn

from proconsul.domain.diagnosis.findings import Finding
from proconsul.domain.enrolment.agent_ca import SignedRequest, UnmanagedError
from proconsul.rpc import methods as m
from proconsul.rpc.table import Call, Cost, Endpoint
from proconsul.server.subsystem import Subsystem
lazy from proconsul.enrolment.agent_ca import readmission
lazy from proconsul.enrolment.agent_ca.expiry import root_warnings
lazy from proconsul.enrolment.agent_ca.following import TrustFollower
lazy from proconsul.enrolment.agent_ca.renewal import AgentRegistry
lazy from proconsul.enrolment.agent_ca.rotation import Rotation
lazy from proconsul.enrolment.agent_ca.signers import Signers
lazy from proconsul.net.tls_config import TlsContexts
lazy from proconsul.raft.node import RaftNode
lazy from proconsul.server.context import ServerContext
lazy from proconsul.server.network import ServerNetwork


def agent_ca(
    context: ServerContext, raft: RaftNode, network: ServerNetwork, tls: TlsContexts | None
) -> Subsystem:
    """Returns the subsystem."""
    data_dir = context.config.state_dir
    if not context.config.agent_ca.enabled or tls is None or data_dir is None:
        return replace(_disabled(context), findings=partial(_warnings, context, tls))

    def stay_here(request: SignedRequest) -> SignedRequest:
        """Callers without a certificate must not reach other datacenters."""
        return replace(request, datacenter=context.datacenter, token="")

    agents = AgentRegistry(context, network.gossip.lan)
    follower = TrustFollower(context, tls, agents.report)
    signers = Signers(context, data_dir)
    rotation = Rotation(context, follower)
    sign = signers.sign_intermediate
    readmit = partial(readmission.readmit, context)
    return Subsystem(
        [
            Endpoint(m.AGENT_CA_RENEW, Cost.SIGNING, agents.renew, stay_here, needs_token=False),
            Endpoint(m.AGENT_CA_READMIT, Cost.SIGNING, readmit, needs_token=False),
            Endpoint(m.AGENT_CA_SIGN_INTERMEDIATE, Cost.SIGNING, sign, needs_token=False),
            Endpoint(m.AGENT_CA_TRUST, Cost.POINT, signers.trust, needs_token=False),
            Endpoint(m.AGENT_CA_SERVERS, Cost.POINT, agents.servers, needs_token=False),
            Endpoint(m.AGENT_CA_PROGRESS, Cost.ROWS, agents.progress, needs_token=False),
            Endpoint(m.AGENT_CA_ROTATE, Cost.WRITE, rotation.rotate),
            Endpoint(m.AGENT_CA_STATUS, Cost.EVERYBODY, rotation.status),
        ],
        signers.prepare,
        leader_routines={
            "agent-ca-trust": follower.run,
            "agent-ca-mark": signers.mark_state,
        },
        primary_routines={
            "agent-ca-rotation": rotation.run,
            "agent-ca-renewal": rotation.renew_forever,
        },
        loops={
            "agent-ca-watch": signers.watch,
            "agent-ca-snapshot": partial(signers.keep_in_snapshot, raft),
        },
        findings=partial(_warnings, context, tls),
    )


def _warnings(context: ServerContext, tls: TlsContexts | None) -> list[Finding]:
    if tls is None:
        return []
    return root_warnings(context, tls)


def _disabled(context: ServerContext) -> Subsystem:
    async def refuse(_request: object, _call: Call) -> NoReturn:  # noqa: ASYNC124 - as all handlers
        raise UnmanagedError(context.datacenter)

    ours = (method for name, method in m.METHODS.items() if name.startswith("AgentCA."))
    return Subsystem([Endpoint(method, Cost.POINT, refuse) for method in ours])
