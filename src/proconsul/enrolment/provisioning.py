"""Equips a machine with a certificate, tokens, gossip keys and addresses, on the inviter's leader.

This module does not decide whether a machine may join. Its caller has done that, and records the result of
`plan` before it calls `provision`. The caller also runs one enrolment at a time.
"""

import uuid
from collections.abc import Collection, Sequence
from copy import replace

from msgspec import Struct, json

from proconsul.domain.enrolment.agent_ca import AgentName
from proconsul.domain.enrolment.invitations import Invitation
from proconsul.domain.enrolment.machines import (
    NEEDS_STATE,
    PROCESS_ROLES,
    SERVER,
    STARTS_EMPTY,
    Applicant,
    Enrolment,
    Machine,
    Site,
    describe_roles,
    serves_federation,
)
from proconsul.domain.errors import DomainError, EnrolmentRefusedError
from proconsul.domain.federation import cluster_tokens
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_indexes import by_key
from proconsul.domain.federation.membership_rows import REPLACED, ListedMachine, Revocation, Revoked
from proconsul.domain.federation.row_maps import lookup
from proconsul.enrolment import grants
from proconsul.enrolment import roles as role_changes
from proconsul.enrolment.agent_ca import listing
from proconsul.enrolment.agent_ca.signing import ca_state, issue
from proconsul.enrolment.predecessors import inherited
from proconsul.enrolment.sites import primary_gateways
from proconsul.enrolment.tokens import issue_tokens, reconcile
from proconsul.pki.agent_ca import key_id_of
from proconsul.pki.certificates import SigningRequestError, load_certificate
from proconsul.server.context import ServerContext
from proconsul.util.address import host_port

RESERVED_NS = 3600 * 10**9
"""How long a name stays reserved for an enrolled machine that gossip has not seen."""
JOIN_ADDRESSES_MAX = 9


class Roster(Struct, frozen=True):
    """The enrolled machines of one datacenter."""

    members: Sequence[ListedMachine]
    """At least the active servers, the holders of the applicant's name, and the machines with a plan."""
    plans: Sequence[Machine]
    """The recorded results of `plan`. Those of older machines are lost."""

    @classmethod
    def for_node(
        cls, record: Membership, datacenter: str, node: str, plans: Sequence[Machine]
    ) -> Roster:
        """Returns the part of the roster that the enrolment of `node` reads."""
        names = {node, *(row.node for row in plans)}
        names.update(row.node for row in record.servers() if row.datacenter == datacenter)
        return cls(
            [row for name in sorted(names) for row in record.members(datacenter, name)], plans
        )

    def holders(self, node: str) -> list[ListedMachine]:
        return [machine for machine in self.members if machine.node == node]

    def planned(self) -> dict[str, Machine]:
        """Returns the plans of the members, by name."""
        enrolments = {machine.enrolment_id for machine in self.members}
        return {row.node: row for row in self.plans if row.accessor_id in enrolments}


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
    key_id = key_id_of(load_certificate(chain))
    record = context.membership.refresh()
    if is_key_revoked(record, key_id, datacenter):
        raise EnrolmentRefusedError(
            f"the key of {applicant.node} was revoked: delete join-key.pem in its configuration"
            " directory, and repeat this command"
        )
    if record.roles.is_branch(datacenter) and any(
        not record.roles.is_branch(row.datacenter)
        for row in lookup(record.machines, by_key, key_id)
    ):  # A signing request can be replayed.
        raise EnrolmentRefusedError(f"the key of {applicant.node} belongs to another datacenter")
    return chain, key_id


def is_key_revoked(record: Membership, key_id: str, datacenter: str = "") -> bool:
    """Returns True if a key must not be enrolled again, under any name."""
    earlier = record.holders_of(key_id, datacenter)
    return (
        record.revocation(Revoked.KEY, key_id) is not None
        or record.pruned.has(Revoked.KEY, key_id, datacenter)
        or not all(map(record.is_active, earlier))
    )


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
    node = applicant.node
    roles = tuple(sorted(applicant.roles))
    own = next((machine for machine in roster.holders(node) if machine.key_id == key_hash), None)
    if own is None:
        _check_former_roles(node, site, roster, permitted_roles)
        _check_name_is_free(applicant, site, roster, now_ns)
    elif own.roles != roles and applicant.proof is None:
        raise EnrolmentRefusedError(
            f"{node} was enrolled as {describe_roles(own.roles)}: repeat that role, or release the name"
            f" with `{_release(own)}`"
        )
    elif (
        (earlier := roster.planned().get(node))
        and (earlier.accessor_id, earlier.roles) == (own.enrolment_id, roles)
        and applicant.start != STARTS_EMPTY
        and applicant.proof is None  # a former founder must not found its datacenter again
    ):
        return replace(earlier, address=applicant.address)
    servers = {machine.node for machine in roster.members if machine.is_server} - {node}
    if servers:  # the invitation of the first server has decided
        founders = max((row.bootstrap_expect for row in roster.planned().values()), default=0)
    is_founder = SERVER in roles and not site.has_started and len(servers) < founders
    if SERVER in roles and _begins_anew(applicant, site, servers):
        is_founder = True
        founders = 1
    if is_founder and applicant.is_read_replica:
        raise EnrolmentRefusedError(
            f"a read replica cannot be among the first servers of {site.datacenter}: set up its voters first"
        )
    return Machine(
        node=node,
        roles=roles,
        key_hash=key_hash,
        address=applicant.address,
        accessor_id=own.enrolment_id if own else str(uuid.uuid4()),
        bootstrap_expect=founders if is_founder else 0,
        predecessors=tuple(row.node_id for row in site.holders),
    )


def _begins_anew(applicant: Applicant, site: Site, others: Collection[str]) -> bool:
    """Raises `EnrolmentRefusedError` for a server that would never get a leader, or would depose one."""
    name = site.datacenter
    is_lost = bool(site.problem) and not others
    if applicant.start == STARTS_EMPTY and not site.problem:
        raise EnrolmentRefusedError(f"{name} still has a leader: leave -start-empty out")
    if applicant.start == NEEDS_STATE and is_lost and site.has_started:
        raise EnrolmentRefusedError(
            f"{name} has no other server from which {applicant.node} could get its state. Add"
            " -from-snapshot FILE, or add -start-empty to give up the keys, sessions,"
            f" queries and local tokens of {name}"
        )
    return applicant.start == STARTS_EMPTY


def _release(machine: ListedMachine) -> str:
    return f"proconsul machines revoke -force -keep-invitation {machine.datacenter}/{machine.node}"


def _check_former_roles(node: str, site: Site, roster: Roster, permitted: Collection[str]) -> None:
    """Replacing a machine revokes its tokens, so a client must not replace even a dead server."""
    roles = {role for machine in roster.holders(node) for role in machine.roles}
    if any(row.is_server for row in site.holders):
        roles.add(SERVER)
    for role in (SERVER, *PROCESS_ROLES):
        if role in roles and role not in permitted:
            raise EnrolmentRefusedError(
                f"the name {node} belongs to {describe_roles([role])} of {site.datacenter}: choose"
                " another with -node"
            )


def _check_name_is_free(applicant: Applicant, site: Site, roster: Roster, now_ns: int) -> None:
    node = applicant.node
    datacenter = site.datacenter
    is_alive = any(row.is_alive for row in site.holders)
    if is_alive and not site.problem:
        raise EnrolmentRefusedError(
            f"the name {node} belongs to a living node of {datacenter}: choose another with -node,"
            " or stop that node and wait until `proconsul members` shows it as failed or left. If it is not"
            " listed there, a new leader frees the name within a minute"
        )
    # Servers and gateways are admitted anyway, because the datacenter may need them to recover.
    if site.has_started and site.problem and not serves_federation(applicant.roles):
        raise DomainError(
            f"cannot check whether the name {node} is free, because {datacenter} does not answer"
            f" ({site.problem}): start its servers and a gateway first"
        )
    planned = roster.planned().get(node)
    predecessors = planned.predecessors if planned else ()
    has_died = any(row.node_id not in predecessors for row in site.holders)
    for holder in roster.holders(node):
        is_old = now_ns - holder.enrolled_s * 10**9 > RESERVED_NS
        if site.problem:
            is_dead = site.has_started and serves_federation(holder.roles)
        else:
            is_dead = has_died or is_old or holder.key_id in site.seen_keys
        if is_alive or not is_dead:
            raise EnrolmentRefusedError(
                f"another machine was enrolled as {node} in {datacenter}, and is not known to be dead"
                f" ({_evidence(site)}): choose another name with -node, or release this"
                f" one with `{_release(holder)}`"
            )


def _evidence(site: Site) -> str:
    for holder in (row for row in site.holders if row.is_alive):
        if holder.is_server:
            return "`proconsul members -wan` in the primary shows it as alive, until a minute after a failure"
        return f"{site.datacenter} has last reported its gateway as healthy"
    return f"{site.datacenter} does not answer" if site.problem else "it may not have started yet"


async def _add_to_record(
    context: ServerContext,
    machine: Machine,
    datacenter: str,
    invitation: Invitation,
    *,
    cluster_token: str,
) -> ListedMachine:
    """Lists the machine unless it is listed, and revokes its predecessors."""
    await role_changes.commit(context, datacenter, machine, invitation.id)
    holders = context.membership.refresh().members(datacenter, machine.node)
    listed = next(
        (listed for listed in holders if listed.key_id == machine.key_hash), None
    ) or listing.new_listing(
        context,
        datacenter=datacenter,
        node=machine.node,
        key_id=machine.key_hash,
        roles=machine.roles,
        enrolment_id=machine.accessor_id,
        invitation=invitation.id,
        retire_after_s=invitation.retire_after_s,
    )
    replaced = {holder.enrolment_id for holder in holders} - {listed.enrolment_id}
    record = context.membership.current
    shared_tokens = [
        row
        for old in holders
        if old.enrolment_id in replaced
        for row in cluster_tokens.revocations_for(record, old, listed.enrolled_s, cluster_token)
    ]
    await context.membership.commit(
        listed,
        *shared_tokens,
        *(Revocation(Revoked.MACHINE, old, listed.enrolled_s, REPLACED) for old in replaced),
        about=datacenter,
    )
    if replaced:
        await reconcile(context)
    return listed


async def provision(
    context: ServerContext,
    machine: Machine,
    site: Site,
    roster: Roster,
    certificate: str,
    invitation: Invitation,
    *,
    cluster_token: str,
) -> Enrolment:
    """Lists the machine, and gives it its tokens and grants, unless an earlier attempt has done that."""
    listed = await _add_to_record(
        context, machine, site.datacenter, invitation, cluster_token=cluster_token
    )
    secrets = await issue_tokens(context, listed)
    if not context.membership.current.is_active(listed):
        raise EnrolmentRefusedError(
            f"{listed.node} was revoked, or {listed.datacenter} was removed"
        )
    await grants.redeem(context, invitation, machine)
    record = context.membership.current
    return Enrolment(
        datacenter=site.datacenter,
        domain=context.config.identity.domain.rstrip("."),
        primary_datacenter=context.config.identity.primary_datacenter,
        primary_gateways=tuple(map(host_port, primary_gateways(context, site.datacenter))),
        certificate=certificate,
        roots=trusted_roots(context),
        gossip_keys=site.gossip_keys,
        retry_join=_join_addresses(machine, site, roster),
        bootstrap_expect=machine.bootstrap_expect,
        tokens=secrets,
        membership=listing.first_copy(record, listed),
        inherited=json.encode(inherited(record, listed, invitation.replaces)).decode(),
    )


def _join_addresses(machine: Machine, site: Site, roster: Roster) -> tuple[str, ...]:
    """Every machine joins one that was enrolled earlier, so they form one pool in any order of starting."""
    others = [row for row in roster.planned().values() if row.node != machine.node]
    addresses = [*site.gossip_addresses, *(row.address for row in others if SERVER in row.roles)]
    if machine.bootstrap_expect or not addresses:
        addresses += [row.address for row in others]
    distinct = [address for address in dict.fromkeys(addresses) if address != machine.address]
    return tuple(map(host_port, distinct[:JOIN_ADDRESSES_MAX]))
