"""Decides which role an invitation gives to its datacenter. The rules take values and change nothing.

A *full member* gets the federation's secrets, and a *branch* can harm only itself. A mistake cannot
be taken back: a full member has seen the secrets, and a branch's machines may already be stolen. So an
invitation never changes the trust in a datacenter that has machines:

    the datacenter is                 no flag          `-branch`    `-full`
    new                               a full member    a branch     a full member
    a full member with machines       unchanged        refused      unchanged
    a branch                          unchanged        unchanged    refused
    a removed full member             a full member    a branch     a full member
    a removed branch                  a branch         a branch     a full member

Both flags together are refused, and so is `-branch` for the primary. A removed datacenter returns as a new
incarnation, to which its old machines do not belong. Before these rules, `check_trust` demands one of the two
flags wherever a typo could make a full member by accident.
"""

lazy from difflib import get_close_matches

from proconsul.domain.enrolment.invitations import InviteRequest
from proconsul.domain.enrolment.machines import Site
from proconsul.domain.errors import DomainError, TrustRequiredError
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.roles import Roles


def is_new(record: Membership, site: Site) -> bool:
    """Returns True if a datacenter was removed, or has neither started nor got an active machine.

    An earlier invitation for the name does not count, because it may have had the same typo.
    """
    name = site.datacenter
    return name in record.roles.removed or not (site.has_started or record.members(name))


def check_trust(record: Membership, request: InviteRequest, site: Site) -> None:
    """Raises `TrustRequiredError` if a site that may be meant as a branch would become a full member.

    That is the case if the request has neither `-branch` nor `-full`, its datacenter `is_new` and is neither
    a present nor a removed branch, and one of these holds:

    - The federation has a branch. A removed one counts, since an operator removes a stolen branch just before
      inviting its successor.
    - The request has `-outbound-only` or `-often-offline`, which are typical of branches.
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
    """Returns True if the invitation makes a branch of a datacenter that is none now, or is a removed one."""
    name = request.target
    is_wanted = request.branch or (roles.is_branch(name) and not request.full)
    return is_wanted and name not in roles.branches


def admitting_roles(record: Membership, request: InviteRequest, primary: str, now_s: int) -> Roles:
    """Returns the roles after an invitation. Raises `DomainError` for a role that it cannot give.

    A new branch or an outbound-only site becomes a spoke. If there is no relay yet, the primary becomes one.
    `-spoke` alone does not name a relay, so it is refused without relays, and for a relay itself. An
    invitation can declare a site as outbound-only or often offline, but never takes such a declaration back.
    """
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
    """Returns the roles in which a datacenter is a branch and a spoke.

    If there is no relay yet, the primary becomes one.
    """
    old = roles.topology
    new = old.changed(old.relays or [primary], (*old.spokes, name), now_s)
    return roles.with_branch(name).with_topology(new)
