"""Equips a machine with a certificate, tokens, gossip keys and addresses, on the primary's leader.

This module does not decide whether a machine may join. Its caller has done that, and records the result of
`plan` before it calls `provision`. The caller also runs one enrolment at a time.
"""

from __future__ import annotations

import uuid
from collections.abc import Collection, Sequence

from msgspec import Struct

from proconsul.domain.base import bytes_of
from proconsul.domain.enrolment.agent_ca import AgentName
from proconsul.domain.enrolment.machines import (
    AGENT,
    CLIENT,
    GATEWAY,
    REPLICATION,
    SERVER,
    Applicant,
    Enrolment,
    Machine,
    Site,
    token_kinds,
)
from proconsul.domain.errors import DomainError, EnrolmentRefusedError
from proconsul.enrolment.agent_ca.signing import ca_state, issue
from proconsul.enrolment.sites import primary_gateways
from proconsul.enrolment.tokens import MachineToken, create_tokens, delete_tokens
from proconsul.pki.agent_ca import key_id_of
from proconsul.pki.certificates import SigningRequestError, load_certificate
from proconsul.server.context import ServerContext
from proconsul.util.address import host_port
from proconsul.wire.gotime import decode_time

RESERVED_NS = 3600 * 10**9
"""How long a name stays reserved for an enrolled machine that gossip has not seen."""
JOIN_ADDRESSES_MAX = 9


class Roster(Struct, frozen=True):
    """The enrolled machines of one datacenter."""

    tokens: Sequence[MachineToken]
    planned: Sequence[Machine]
    """The recorded results of `plan`. Older machines are known only by their tokens."""

    def tokens_of(self, node: str) -> list[MachineToken]:
        return [row for row in self.tokens if row.node == node]

    def machines(self) -> dict[str, Machine]:
        """Returns the planned machines that hold their names, by name."""
        accessors = {row.token.accessor_id for row in self.tokens}
        return {row.node: row for row in self.planned if row.accessor_id in accessors}


def trusted_roots(context: ServerContext) -> tuple[str, ...]:
    """Returns the roots of the agents' CA in PEM. Raises `DomainError` if the servers manage none."""
    return tuple(root.certificate for root in ca_state(context).trust.roots)


def sign(context: ServerContext, datacenter: str, applicant: Applicant) -> tuple[str, str]:
    """Returns the machine's certificate chain, and the hash of its key. Writes nothing.

    Only a server gets its address into the certificate, because a client could claim that of a server.
    """
    is_server = SERVER in applicant.roles
    name = AgentName(
        datacenter, applicant.node, is_server, applicant.address[:1] if is_server else ()
    )
    try:
        chain = issue(context, name, applicant.csr).certificate
    except SigningRequestError as error:
        raise EnrolmentRefusedError(f"the certificate cannot be signed: {error}") from None
    return chain, key_id_of(load_certificate(chain))


def plan(
    applicant: Applicant,
    key_hash: str,
    site: Site,
    roster: Roster,
    *,
    permitted_roles: Collection[str],
    founders: int,
    now_ns: int,
) -> Machine:
    """Decides whether the machine gets its name, and whether it founds the datacenter.

    It may replace only a dead machine with `permitted_roles`. A new datacenter starts with `founders`
    servers. Raises `EnrolmentRefusedError`, or `DomainError` if a later attempt may succeed.
    """
    node, roles = applicant.node, tuple(sorted(applicant.roles))
    holder = roster.machines().get(node)
    if holder is not None and (holder.key_hash, holder.roles) == (key_hash, roles):
        accessor_id, predecessors = holder.accessor_id, holder.predecessors
        expect = holder.bootstrap_expect
    else:
        _check_former_roles(node, site, roster, permitted_roles)
        if holder is None or holder.key_hash != key_hash:
            _check_name_is_free(applicant, site, roster, now_ns)
        accessor_id = str(uuid.uuid4())
        predecessors = tuple(row.node_id for row in site.holders)
        servers = {row.node for row in roster.tokens if row.kind == REPLICATION} - {node}
        if servers:  # the invitation of the first server has decided
            founders = max((row.bootstrap_expect for row in roster.machines().values()), default=0)
        is_founder = SERVER in roles and not site.has_started and len(servers) < founders
        expect = founders if is_founder else 0
    return Machine(
        node, roles, key_hash, applicant.address, accessor_id, expect, predecessors, site.revoked_s
    )


def _check_former_roles(node: str, site: Site, roster: Roster, permitted: Collection[str]) -> None:
    """Replacing a machine revokes its tokens, so a client must not replace even a dead server."""
    kinds = {row.kind for row in roster.tokens_of(node)}
    was_server = REPLICATION in kinds or any(row.is_server for row in site.holders)
    for role, had_role in ((SERVER, was_server), (GATEWAY, GATEWAY in kinds)):
        if had_role and role not in permitted:
            raise EnrolmentRefusedError(
                f"the name {node} belongs to a {role} of {site.datacenter}: choose another with -node"
            )


def _check_name_is_free(applicant: Applicant, site: Site, roster: Roster, now_ns: int) -> None:
    node, datacenter = applicant.node, site.datacenter
    if any(row.is_alive for row in site.holders):
        raise EnrolmentRefusedError(
            f"the name {node} belongs to a living node of {datacenter}: choose another with -node,"
            " or stop that node and wait until `proconsul members` shows it as failed or left"
        )
    # Servers and gateways are admitted anyway, because the datacenter may need them to recover.
    if site.has_started and site.problem and applicant.roles == (CLIENT,):
        raise DomainError(
            f"cannot check whether the name {node} is free, because {datacenter} does not answer"
            f" ({site.problem}): start its servers and a gateway first"
        )
    token = next((row.token for row in roster.tokens_of(node) if row.kind == AGENT), None)
    if token is None:
        return
    holder = roster.machines().get(node)
    predecessors = holder.predecessors if holder else ()
    has_died = any(row.node_id not in predecessors for row in site.holders)
    age_ns = now_ns - decode_time(bytes_of(token.raw_create_time))
    if site.problem or not (has_died or age_ns > RESERVED_NS):
        raise EnrolmentRefusedError(
            f"another machine was enrolled as {node} in {datacenter}, and is not known to be dead:"
            " choose another name with -node, or release this one with"
            f" `proconsul acl token delete -id {token.accessor_id}`"
        )


async def provision(
    context: ServerContext, machine: Machine, site: Site, roster: Roster, certificate: str
) -> Enrolment:
    """Creates the machine's tokens unless it has them, and revokes those of its predecessor."""
    held = roster.tokens_of(machine.node)
    if any(row.token.accessor_id == machine.accessor_id for row in held):
        secrets = _issued_secrets(machine, held)
    else:
        secrets = {kind: str(uuid.uuid4()) for kind in token_kinds(machine.roles)}
        await delete_tokens(context, held)
        await create_tokens(context, site.datacenter, machine.node, secrets, machine.accessor_id)
    return Enrolment(
        datacenter=site.datacenter,
        domain=context.config.identity.domain.rstrip("."),
        primary_datacenter=context.datacenter,
        primary_gateways=tuple(map(host_port, primary_gateways(context))),
        certificate=certificate,
        roots=trusted_roots(context),
        gossip_keys=site.gossip_keys,
        retry_join=_join_addresses(machine, site, roster),
        bootstrap_expect=machine.bootstrap_expect,
        tokens=secrets,
    )


def _issued_secrets(machine: Machine, held: Sequence[MachineToken]) -> dict[str, str]:
    """Returns the secrets that were committed with the agent token. Clones have the same description."""
    agent = next(row.token for row in held if row.token.accessor_id == machine.accessor_id)
    secrets = {
        row.kind: row.token.secret_id
        for row in held
        if row.token.create_index == agent.create_index
    }
    if secrets.keys() != set(token_kinds(machine.roles)):
        raise EnrolmentRefusedError(
            f"a token of {machine.node} has been revoked: to issue new ones, run"
            f" `proconsul acl token delete -id {agent.accessor_id}` and repeat this command"
        )
    return secrets


def _join_addresses(machine: Machine, site: Site, roster: Roster) -> tuple[str, ...]:
    """Every machine joins one that was enrolled earlier, so they form one pool in any order of starting."""
    others = [row for row in roster.machines().values() if row.node != machine.node]
    addresses = [*site.gossip_addresses, *(row.address for row in others if SERVER in row.roles)]
    if machine.bootstrap_expect or not addresses:
        addresses += [row.address for row in others]
    distinct = [address for address in dict.fromkeys(addresses) if address != machine.address]
    return tuple(map(host_port, distinct[:JOIN_ADDRESSES_MAX]))
