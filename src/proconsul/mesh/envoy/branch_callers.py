"""How a sidecar or a terminating gateway accepts the calls of branches (docs/design/branches.md).

A branch's CA signs any name. So its root is trusted only in filter chains of its own, which have only the
intentions for that branch. A caller selects them by a hint in the handshake, and without the hint it reaches
a chain that does not know its root. A branch that may not call has no chain.

The hint is an ALPN name, because gateways need the server name for routing. Full members share the usual
chains, but a caller that only its datacenter's intention allows gets its own.

An intention that lets 100 branches call one service gives it 200 chains. That is a listener of 360 kB, and
takes 12 to 17 MB in Envoy.
"""

from collections.abc import Iterator
from copy import replace

from proconsul.domain.mesh.config_entries.disconnects import Disconnect
from proconsul.domain.mesh.source_names import ALL_BRANCHES
from proconsul.mesh.envoy import tls
from proconsul.mesh.envoy.access import ServiceAccess
from proconsul.mesh.envoy.assembly import Assembly
from proconsul.mesh.envoy.inbound import Inbound, add_inbound, fit_chains
from proconsul.mesh.envoy.resources import RESOURCE_BYTES_MAX


def add_branches(
    assembly: Assembly, inbound: Inbound, trust: tls.ProxyTrust
) -> Iterator[list[bytes]]:
    """Yields the filter chains of each branch that may call. The first one suffices for all its services."""
    for name, access in sorted(inbound.access.branches.items()):
        roots_pem = trust.branches.get(name)
        if not (roots_pem and access.admits_anybody):
            continue
        assembly.add(f"the roots of the branch {name}", tls.branch_secret, name, roots_pem)
        own = replace(
            inbound,
            access=replace(access, origin=f"spiffe://{trust.domain}", datacenter=name),
            branch=name,
            cutoffs=trust.cutoffs.of_branch(name),
            variant=f"branch:{name}",
            disconnects=tuple(
                replace(row, peer="")
                for row in inbound.disconnects
                if not row.peer or row.datacenter in (name, ALL_BRANCHES)
            ),
        )
        yield add_inbound(assembly, own)


def fit_branches(assembly: Assembly, groups: list[list[bytes]], others: list[bytes]) -> list[bytes]:
    """Returns the chains of `add_branches` that fit into a listener beside those of the other callers."""
    free_bytes = RESOURCE_BYTES_MAX - sum(map(len, others))
    return fit_chains(assembly, groups, free_bytes, "in a branch", "access for branches")


def without_branches(inbound: Inbound) -> Inbound:
    """Returns the inbound for all other callers, so that no change of a branch affects their chains."""
    access = inbound.access
    if not (access.branches or inbound.disconnects):
        return inbound
    requests = (row for row in inbound.disconnects if not _is_of_confined(row, access))
    # The callers of all other datacenters share their chains, so a request for one applies to all.
    merged = tuple(replace(row, peer="") if row.datacenter else row for row in requests)
    return replace(inbound, access=replace(access, branches={}), disconnects=merged)


def _is_of_confined(request: Disconnect, access: ServiceAccess) -> bool:
    """Returns True if the callers of a request can use only the chains of branches, or none."""
    if request.datacenter == ALL_BRANCHES:
        return not access.is_in_branch
    confined = (*access.branches, *access.removed_datacenters)
    return request.is_of_other_branch or request.datacenter in confined
