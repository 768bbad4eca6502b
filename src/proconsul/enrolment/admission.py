"""Decides which role an invitation gives to its datacenter. The rules take values and change nothing."""

from __future__ import annotations

from difflib import get_close_matches

from proconsul.domain.enrolment.invitations import InviteRequest
from proconsul.domain.enrolment.machines import Site
from proconsul.domain.errors import DomainError, TrustRequiredError
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.roles import Roles


def is_new(record: Membership, site: Site) -> bool:
    """Returns True if a datacenter was removed, or has neither started nor got a machine.

    An earlier invitation does not count, because it may have had the same typo.
    """
    name = site.datacenter
    return name in record.roles.removed or not (site.has_started or record.members(name))


def check_trust(record: Membership, request: InviteRequest, site: Site) -> None:
    """Raises `TrustRequiredError` if a site that may be meant as a branch would become a full member.

    Removed branches count, since an operator removes a stolen one just before inviting its successor.
    """
    roles = record.roles
    name = request.target
    if request.branch or request.full or roles.is_branch(name) or not is_new(record, site):
        return
    has_branches = any(map(roles.is_branch, roles.confined or ()))
    if has_branches or request.outbound_only or request.often_offline:
        raise TrustRequiredError(
            f"there is no datacenter {name}.{suggest_names(record, name)} To add {name}, give -branch"
            " if it must be able to harm only itself, or -full to trust it with the whole federation,"
            " including the management token. In the HTTP API, set Branch or Full"
        )


def suggest_names(record: Membership, name: str) -> str:
    """Returns " Did you mean NAME?" with the similar datacenters, the closest first, or "" if none is."""
    roles = record.roles
    members = {*record.datacenters, *(row.datacenter for row in record.servers())} - roles.removed
    branches = set(filter(roles.is_branch, roles.confined or ()))
    similar = get_close_matches(name, (members | branches) - {name})
    return f" Did you mean {' or '.join(similar)}?" if similar else ""


def adds_branch(roles: Roles, request: InviteRequest) -> bool:
    """Returns True if the invitation makes a branch. A removed branch returns as one by default."""
    name = request.target
    is_wanted = request.branch or (roles.is_branch(name) and not request.full)
    return is_wanted and name not in roles.branches


def admitting_roles(record: Membership, request: InviteRequest, primary: str, now_s: int) -> Roles:
    """Returns the roles after an invitation. Raises `DomainError` for a role that it cannot give."""
    name = request.target
    roles = _admitted(record, request, primary, now_s)
    if request.outbound_only:
        topology = roles.topology
        relays = topology.relays or [primary]
        roles = roles.with_topology(topology.changed(relays, (*topology.spokes, name), now_s))
    declared = roles.reachability(name)
    return roles.with_reachability(
        name,
        now_s,
        outbound_only=declared.outbound_only or request.outbound_only,
        often_offline=declared.often_offline or request.often_offline,
    )


def _admitted(record: Membership, request: InviteRequest, primary: str, now_s: int) -> Roles:
    name = request.target
    if request.full and request.branch:
        raise DomainError("a datacenter is either a branch or a full member: give only one flag")
    if name in record.roles.branches:
        if request.full:
            raise DomainError(
                f"{name} is a branch, whose machines must not be trusted: first run"
                f" `proconsul federation remove {name}`, and erase them"
            )
        return record.roles
    roles = record.roles.with_removal(name, removed=False)
    if adds_branch(record.roles, request):
        place = name, roles.incarnation(name)
        if name == primary or any(row.place[:2] == place for row in record.machines.values()):
            raise DomainError(
                f"{name} is a full member, and has seen the federation's secrets: run"
                f" `proconsul federation confine {name}`, or leave -branch out"
            )
        return with_relayed_branch(roles, name, primary, now_s)
    if not request.spoke or request.outbound_only:
        return roles
    topology = roles.topology
    if name in topology.relays or not topology.relays:
        raise DomainError(
            f"{name} can be a spoke only if other datacenters are the relays: name them with"
            f" `proconsul federation relays {primary}`"
        )
    return roles.with_topology(topology.changed(topology.relays, (*topology.spokes, name), now_s))


def with_relayed_branch(roles: Roles, name: str, primary: str, now_s: int) -> Roles:
    """Returns the roles in which a datacenter is a branch. Without other relays, the primary is one."""
    old = roles.topology
    new = old.changed(old.relays or [primary], (*old.spokes, name), now_s)
    return roles.with_branch(name).with_topology(new)
