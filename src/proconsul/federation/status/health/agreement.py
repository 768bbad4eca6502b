"""Compares what two servers believe about the federation. There is no I/O here."""

from collections.abc import Iterator

from proconsul.domain.diagnosis.causes import health, routes
from proconsul.domain.diagnosis.findings import Finding
from proconsul.domain.federation.remedies import (
    NO_HELP,
    investigate,
    provided,
    wait,
)
from proconsul.federation.status import faults
from proconsul.federation.status.reports import Beliefs


def differences(ours: Beliefs, theirs: Beliefs) -> Iterator[Finding]:
    """Yields the disagreements that stop calls, or that let denied ones pass."""
    yield from _gossip_keys(ours, theirs)
    # Without gateways, datacenters in one WAN pool may each be their own primary, and share no data.
    is_same_mesh = ours.cluster_id and ours.cluster_id == theirs.cluster_id
    if not (ours.gateways or is_same_mesh or ours.primary == theirs.primary):
        return
    if (ours.primary, ours.epoch) != (theirs.primary, theirs.epoch):
        yield _primaries(ours, theirs)
    if ours.revocations != theirs.revocations:
        reason = (
            f"the servers {_name(ours)} and {_name(theirs)} know different revocations or removals"
        )
        yield health.REVOCATIONS_DIFFER.found(reason, datacenter=theirs.datacenter)
    own_spokes = set(ours.spokes or ())
    their_spokes = own_spokes if theirs.spokes is None else set(theirs.spokes)
    if (ours.relays, own_spokes) != (theirs.relays, their_spokes):
        views = ", but ".join(
            f"{_name(side)} has the relays [{', '.join(side.relays)}] "
            f"and the additional spokes [{', '.join(sorted(additional))}]"
            for side, additional in (
                (ours, own_spokes - their_spokes),
                (theirs, their_spokes - own_spokes),
            )
        )
        reason = f"the servers disagree about the routes: {views}"
        yield health.RELAYS_DIFFER.found(reason, datacenter=theirs.datacenter)
    for owner, other in ((ours, theirs), (theirs, ours)):
        yield from _gateways(owner, other)
        yield from _roots(owner, other)


def branch_differences(ours: Beliefs, theirs: Beliefs) -> Iterator[Finding]:
    """Yields at most one finding, which blames the branch. It has its own keys, and a part of the record."""
    own = ours.roots.get("agents")
    other = theirs.roots.get("agents")
    subjects = {
        "the primary": (ours.primary, ours.epoch) != (theirs.primary, theirs.epoch),
        "the relays": ours.relays != theirs.relays,
        f"the gateways of {ours.datacenter}": dials_old_address(theirs, ours),
        "the roots for agents": own and other and own.used not in other.accepted,
    }
    if differing := [subject for subject, differs in subjects.items() if differs]:
        reason = f"the branch {theirs.datacenter} disagrees about {' and '.join(differing)}"
        yield health.BRANCH_REPORTS.found(reason, datacenter=theirs.datacenter)


def dials_old_address(caller: Beliefs, target: Beliefs) -> bool:
    """Returns True if all addresses that `caller` has for the gateways of `target` are outdated."""
    actual, believed = (set(side.gateways.get(target.datacenter, ())) for side in (target, caller))
    return bool(actual and believed) and actual.isdisjoint(believed)


def _name(server: Beliefs) -> str:
    return f"{server.node}.{server.datacenter}"


def _primaries(ours: Beliefs, theirs: Beliefs) -> Finding:
    older, newer = sorted((theirs, ours), key=lambda side: side.epoch)
    views = ", but ".join(
        f"{_name(s)} follows {s.primary} (epoch {s.epoch})" for s in (ours, theirs)
    )
    remedy = None
    if older.epoch == newer.epoch:
        edit = "give all servers the same `primary_datacenter`, and restart them"
        remedy = wait("a promotion spreads automatically") + provided(NO_HELP, investigate(edit))
    if ours.primary != theirs.primary == theirs.datacenter:
        reason = f"there are two primaries, and the changes in one of them will be lost: {views}"
        return health.TWO_PRIMARIES.found(reason, datacenter=older.datacenter, remedy=remedy)
    return health.PRIMARY_DIFFERS.found(
        f"the servers disagree about the primary: {views}",
        datacenter=older.datacenter,
        remedy=remedy,
    )


def _gateways(owner: Beliefs, other: Beliefs) -> Iterator[Finding]:
    name = owner.datacenter
    if name != other.datacenter and dials_old_address(other, owner):
        actual, believed = (" and ".join(side.gateways[name]) for side in (owner, other))
        yield health.GATEWAYS_DIFFER.found(
            f"the gateways of {name} are at {actual}, but {other.datacenter} dials {believed}",
            datacenter=other.datacenter,
        )


def _roots(owner: Beliefs, other: Beliefs) -> Iterator[Finding]:
    for use, own in owner.roots.items():
        if use in other.roots and own.used not in other.roots[use].accepted:
            yield health.ROOTS_DIFFER.found(
                f"certificates for {use} in {owner.datacenter} are signed under the root {own.used[:17]}, "
                f"which {_name(other)} does not trust",
                datacenter=owner.datacenter
                if other.datacenter == other.primary
                else other.datacenter,
            )


def _gossip_keys(ours: Beliefs, theirs: Beliefs) -> Iterator[Finding]:
    own = ours.gossip_keys
    other = theirs.gossip_keys
    if own and other and not (own.used in other.accepted and other.used in own.accepted):
        failure = faults.gossip_keys_differ(ours.datacenter, theirs.datacenter, ours.primary)
        keys = f"{own.used} on {_name(ours)} and {other.used} on {_name(theirs)}"
        yield routes.GOSSIP_KEY.found(
            f"{failure.reason}: the keys' fingerprints are {keys}", remedy=failure.remedy
        )
