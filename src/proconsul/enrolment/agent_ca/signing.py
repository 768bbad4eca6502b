"""Reads and changes the CA's state, and signs the certificates of agents with this datacenter's signer."""

from __future__ import annotations

from collections.abc import Callable

from proconsul.domain.enrolment.agent_ca import (
    AGENT_CA,
    AgentCaState,
    AgentName,
    Issued,
    Signer,
    UnmanagedError,
)
from proconsul.domain.errors import DomainError
from proconsul.pki import agent_ca
from proconsul.pki.certificates import utc
from proconsul.server.context import ServerContext


def ca_state(context: ServerContext) -> AgentCaState:
    """Returns the CA as this server knows it. Raises `DomainError` if there is none."""
    state = context.store.metadata.get(AGENT_CA).value
    if state is not None:
        return state
    if not context.config.agent_ca.enabled:
        raise UnmanagedError(context.datacenter)
    raise DomainError(
        f"the agents' CA of {context.datacenter} is not ready; try again, or see its leader's log"
    )


def state_index(context: ServerContext) -> int:
    """Returns the Raft index of the last change to the CA; 0 if there is none."""
    return context.store.metadata.row(AGENT_CA.key()).modify_index


async def update_state(
    context: ServerContext, change: Callable[[AgentCaState], AgentCaState]
) -> AgentCaState:
    """Changes the CA atomically, on the leader. Raises `DomainError` if there is none."""
    state = await context.update_record(AGENT_CA, lambda old: change(old or ca_state(context)))
    assert state is not None
    return state


def signer_for(context: ServerContext, state: AgentCaState, root_id: str) -> Signer:
    """Returns this datacenter's signer under a root. Raises `DomainError` if it has none."""
    for signer in state.signers:
        if signer.root.key_id == root_id:
            return signer
    raise DomainError(
        f"{context.datacenter} cannot sign for agents at present; see `proconsul tls ca status`"
    )


def issue(
    context: ServerContext, name: AgentName, request: str, state: AgentCaState | None = None
) -> Issued:
    """Signs the key of a signing request for an agent of any datacenter. Works on any server.

    The caller must have checked that the requester may have this name. Raises `DomainError` or
    `SigningRequestError`.
    """
    config, state = context.config, state or ca_state(context)
    signer = signer_for(context, state, state.trust.signing_root.key_id)
    domain, now, ttl_s = config.identity.domain, utc(context.unix_ns()), config.agent_ca.cert_ttl_s
    chain = agent_ca.sign_agent(signer, name, domain, request, now, ttl_s)
    return Issued(chain, state.trust.bundle)
