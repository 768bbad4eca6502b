"""How a sidecar or a terminating gateway accepts the calls of branches (ADR 63).

A branch's CA signs any name. So its root is trusted only in filter chains of its own, which have only the
intentions for that branch. A caller selects them by a hint in the handshake, and without the hint it reaches
a chain that does not know its root. A branch that may not call has no chain.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

from msgspec.structs import replace

from proconsul.domain.mesh.intentions.disconnects import Disconnect
from proconsul.domain.mesh.source_names import ALL_BRANCHES
from proconsul.mesh.envoy import tls
from proconsul.mesh.envoy.assembly import Assembly
from proconsul.mesh.envoy.inbound import Inbound, add_inbound
from proconsul.mesh.envoy.resources import RESOURCE_BYTES_MAX, ResourceTooLargeError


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
            disconnects=_disconnects(inbound, {name, ALL_BRANCHES}.__contains__),
        )
        yield add_inbound(assembly, own)


def fit_branches(assembly: Assembly, groups: list[list[bytes]], others: list[bytes]) -> list[bytes]:
    """Returns the chains of `add_branches` that fit into a listener beside those of the other callers."""
    free_bytes = RESOURCE_BYTES_MAX - sum(map(len, others))
    # If not all fit, each branch keeps only its first chain. If those do not fit, none is kept.
    for count, part in (
        (None, "the filter chain of each caller in a branch"),
        (1, "access for branches"),
    ):
        chains = [chain for group in groups for chain in group[:count]]
        if not chains or sum(map(len, chains)) <= free_bytes:
            return chains
        assembly.leave_out(part, ResourceTooLargeError())
    return []


def without_branches(inbound: Inbound) -> Inbound:
    """Returns the inbound for all other callers, so that no change of a branch affects their chains."""
    access = inbound.access
    if not (access.branches or inbound.disconnects):
        return inbound
    excluded = {"", ALL_BRANCHES, *access.branches, *access.removed_datacenters}
    general = (row for row in inbound.disconnects if not row.datacenter)
    of_members = _disconnects(inbound, lambda name: name not in excluded)
    return replace(
        inbound, access=replace(access, branches={}), disconnects=(*general, *of_members)
    )


def _disconnects(inbound: Inbound, is_meant: Callable[[str], bool]) -> tuple[Disconnect, ...]:
    """Returns the requests for some datacenters, in the form that applies to all callers of an inbound."""
    return tuple(replace(row, peer="") for row in inbound.disconnects if is_meant(row.datacenter))
