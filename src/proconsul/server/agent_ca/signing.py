"""Signs the certificates of agents with this datacenter's signer."""

from __future__ import annotations

from proconsul.domain.agent_ca import AGENT_CA, AgentCaState, AgentName, Issued, Root, Signer
from proconsul.domain.errors import DomainError
from proconsul.pki import agent_ca
from proconsul.pki.certificates import utc
from proconsul.server.context import ServerContext


def ca_state(context: ServerContext) -> AgentCaState:
    """Returns the CA as this server knows it. Raises `DomainError` if there is none."""
    state = context.store.metadata.get(AGENT_CA).value
    if state is not None:
        return state
    if context.config.agent_ca:
        raise DomainError(
            f"the agents' CA of {context.datacenter} is not ready; try again, or see its leader's log"
        )
    raise DomainError(
        f"the servers of {context.datacenter} do not manage the agents' certificates: this needs"
        " agent_ca.enabled, which `proconsul setup` writes for a new federation"
    )


def signer_for(context: ServerContext, root: Root) -> Signer:
    """Returns this datacenter's signer under `root`. Raises `DomainError` if it has none."""
    signer = ca_state(context).signer(root)
    if signer is None:
        raise DomainError(
            f"{context.datacenter} cannot sign for agents yet; try again, or see its leader's log"
        )
    return signer


def issue(context: ServerContext, name: AgentName, request: str) -> Issued:
    """Signs the key of a signing request for an agent of any datacenter. Works on any server.

    The caller must have checked that the requester may have this name. Raises `DomainError` or
    `SigningRequestError`.
    """
    config, trust = context.config, ca_state(context).trust
    signer, now = signer_for(context, trust.signing_root), utc(context.unix_ns())
    domain, ttl_s = config.identity.domain, config.agent_cert_ttl_s
    return Issued(agent_ca.sign_agent(signer, name, domain, request, now, ttl_s), trust.bundle)
