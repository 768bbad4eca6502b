"""Selects the protected writes that must not wait while a server may be replaced (docs/design/consensus.md).

The wait ends when another datacenter is reached, which takes a gateway. `rpc.methods` names these rules.
They grant no access: a caller that makes its request look urgent only risks the loss of that request.
"""

from proconsul.domain.catalog.types import MESH_GATEWAY, DeregisterRequest, RegisterRequest
from proconsul.domain.enrolment.invitations import InviteRequest, RedeemRequest
from proconsul.domain.enrolment.machines import GATEWAY
from proconsul.rpc.table import UrgencyFacts


def registers_for_agent_or_gateway(request: RegisterRequest, facts: UrgencyFacts) -> bool:
    """Anti-entropy repeats these at a successor. On Kubernetes, a gateway has no agent."""
    is_gateway = request.service is not None and request.service.kind == MESH_GATEWAY
    return is_gateway or facts.has_agent(request.node)


def deregisters_for_agent(request: DeregisterRequest, facts: UrgencyFacts) -> bool:
    """Anti-entropy may remove a service before it registers the gateway, but it never removes a node."""
    return bool(request.service_id or request.check_id) and facts.has_agent(request.node)


def invites_own_gateway(request: InviteRequest, facts: UrgencyFacts) -> bool:
    """The default roles include the gateway."""
    return request.target == facts.datacenter and (GATEWAY in request.roles or not request.roles)


def enrols_gateway(request: RedeemRequest, _facts: UrgencyFacts) -> bool:
    """A lost gateway has to be replaced before anything can be confirmed."""
    return GATEWAY in request.applicant.roles


def always(_request: object, _facts: UrgencyFacts) -> bool:
    """This is for the tokens of machines: a gateway needs its own, and each machine repeats the call."""
    return True
