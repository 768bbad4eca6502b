"""Decides where a machine may become an edge, whose token reads the private keys of sites.

No invitation has this role by default. A grant would be too routine for a name that reads private keys and
may call every published service. So that name cannot be granted, and a stored grant of it blocks the role
until it is withdrawn.

The role's token reads the catalog and the mesh's entries, and writes only its own node's service `edge`. A
branch can run a gateway of that name, but gets no key, and the edge's intentions do not apply to its calls
elsewhere.

See docs/design/calls.md.
"""

from proconsul.compat.capabilities import Capability
from proconsul.domain.enrolment.machines import EDGE_SERVICE
from proconsul.domain.federation.membership import Membership
from proconsul.server.context import ServerContext
from proconsul.util.refusal import Refusal


def check_edge(context: ServerContext, datacenter: str, *, is_branch: bool) -> Refusal | None:
    """Returns why a datacenter cannot get an edge, or None."""
    if is_branch:
        return Refusal(
            f"{datacenter} is a branch, and gets no private keys, so it cannot have an edge. Set the edge"
            f" up in a full member, and run `proconsul services publish -datacenter {datacenter}` there"
        )
    # A server of Consul would not confine the token to its machine.
    refusal = context.replicas.refusal_anywhere(Capability.EDGE, "does not know the role edge")
    return refusal or check_edge_name(context.membership.refresh())


def check_edge_name(record: Membership) -> Refusal | None:
    """Refuses while an application has the edge's name, which earlier releases could grant."""
    holders = {owner for owner, names in record.granted().items() if EDGE_SERVICE in names}
    for machine in record.members() if holders else ():
        if machine.enrolment_id in holders and not record.roles.is_branch(machine.datacenter):
            name = f"{machine.datacenter}/{machine.node}"
            return Refusal(
                f"{name} may run a service named {EDGE_SERVICE}, which could pose as the edge: rename"
                f" that service, and run `proconsul machines withdraw {name} {EDGE_SERVICE}`"
            )
    return None
