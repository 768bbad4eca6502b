"""Reads and changes the CA's state, and signs the certificates of agents with this datacenter's signer."""

from collections.abc import Callable
from copy import replace

from proconsul.domain.enrolment.agent_ca import (
    AGENT_CA,
    AgentCaState,
    AgentName,
    Issued,
    Root,
    Signer,
    Trust,
    UnmanagedError,
)
from proconsul.domain.errors import DomainError
from proconsul.domain.federation.branch_rows import endorsed_rows
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_rows import Endorsement
from proconsul.pki import agent_ca
from proconsul.pki.agent_listings import sign_listing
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


class NoSignerError(DomainError):
    """A datacenter lacks the key that a request needs."""

    def __init__(self, datacenter: str) -> None:
        super().__init__(
            f"{datacenter} cannot sign for agents at present; see `proconsul tls ca status`"
        )


def valid_signer(record: Membership, state: AgentCaState, root: Root) -> Signer | None:
    """Returns this datacenter's signer under `root` that no revoked server has held, if there is one."""
    valid = {signer.key_id for signer in record.valid_signers()}
    return next((own for own in state.signers if own.root == root and own.key_id in valid), None)


async def commit_trust(context: ServerContext, change: Trust) -> None:
    """Merges `change` into the membership record, on the leader. The primary also signs the result.

    It signs with revoked keys too, since a copy that lacks the revocation knows no others.
    """
    record = context.membership.refresh()
    trust = record.trust.merged(change)
    endorsed = endorsed_rows(record).encode() if record.roles.confined else {}
    rows = []
    for signer in ca_state(context).signers if context.config.identity.is_primary else ():
        if signer.root in trust.roots:
            row = sign_listing(signer, Endorsement(trust.pruned()))
            known = record.endorsements.get(row.id)
            if endorsed:
                version = (known.version or 0) + (known.rows != endorsed) if known else 1
                row = sign_listing(signer, replace(row, rows=endorsed, version=version))
            if known is None or known.rank < row.rank:
                rows.append(row)
    if rows or trust != record.trust:
        await context.membership.commit(trust, *rows)


def issue(
    context: ServerContext, name: AgentName, request: str, state: AgentCaState | None = None
) -> Issued:
    """Signs the key of a signing request for an agent of any datacenter. Works on any server.

    The caller must have checked that the requester may have this name. Raises `DomainError` or
    `SigningRequestError`.
    """
    config = context.config
    state = state or ca_state(context)
    if (signer := state.signer(state.trust.signing_root)) is None:
        raise NoSignerError(context.datacenter)
    if context.membership.roles.is_branch(name.datacenter):
        name = replace(name, addresses=())  # It could claim those of any other datacenter.
    domain = config.identity.domain
    now = utc(context.unix_ns())
    ttl_s = config.agent_ca.cert_ttl_s
    chain = agent_ca.sign_agent(
        signer=signer, name=name, domain=domain, request=request, now=now, ttl_s=ttl_s
    )
    return Issued(chain, state.trust.bundle)
