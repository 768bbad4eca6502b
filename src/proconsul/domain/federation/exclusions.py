"""Derives from the membership record whose mesh certificates are refused (ADR 62)."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from urllib.parse import quote, unquote

from proconsul.domain.enrolment.machines import GATEWAY
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_indexes import by_key, by_kind
from proconsul.domain.federation.membership_rows import (
    GATEWAY_LEAF,
    NOTES,
    SCOPE_END,
    SPARED,
    ListedMachine,
    Revocation,
    Revoked,
)
from proconsul.domain.federation.roles import Roles, holder_name
from proconsul.domain.federation.row_maps import lookup
from proconsul.domain.mesh.ca.anchors import machine_marker
from proconsul.domain.mesh.intentions.types import folded

MARKERS_MAX = 1024
"""How many of the latest revoked machines an anchor excludes. Each takes about 50 bytes in a proxy.
`ended_grants` may add the same number again."""
BRANCH_MARKERS_MAX = 128
INCARNATIONS_MAX = 64
"""How many incarnations of one name are excluded. An intruder may have raised the count at will."""
REVOKED_SERVER_S = 7 * 86400
"""For this long after a server's revocation, replaced roots end early. A later rotation is routine."""


def removed_holders(roles: Roles) -> set[str]:
    """Returns the incarnations of datacenters that were removed."""
    return {
        holder_name(name, incarnation)
        for name, count in roles.removals.items()
        for removed in [range((count + 1) // 2)]
        for incarnation in (*removed[: INCARNATIONS_MAX // 2], *removed[-INCARNATIONS_MAX // 2 :])
    }


def expelled_holders(roles: Roles) -> set[str]:
    """Returns the incarnations that were full members, and were removed or confined since."""
    confined = {holder_name(*row) for row in (roles.confined or {}).items()}
    return (removed_holders(roles) - confined).union(roles.cutoffs or ())


def marker_of(machine: ListedMachine) -> str:
    """Returns the name that all leaves of a machine carry."""
    holder = holder_name(machine.datacenter, machine.incarnation)
    return machine_marker(holder, machine.enrolment_id)


def revoked_machines(record: Membership) -> list[ListedMachine]:
    """Returns one row of each revoked enrolment, the latest last. A mere replacement does not count."""
    revocations = lookup(record.revocations, by_kind, Revoked.KEY)
    keys = {row.subject for row in revocations} | {
        row.subject.partition(SCOPE_END)[2] for row in revocations
    }
    rows = sorted(
        (revocation.at_s, machine)
        for machine in lookup(record.machines, by_key, *keys)
        if (revocation := record.revocation(Revoked.KEY, machine.key_id, machine.datacenter))
        and record.revocation(Revoked.MACHINE, machine.enrolment_id, machine.datacenter)
        and not record.pruned.has_enrolment(machine)
    )
    return list({(row.datacenter, row.enrolment_id): row for _, row in rows}.values())


def sparing(machine: ListedMachine) -> Revocation:
    """Returns the row that keeps a machine's revocation from ending open connections."""
    return Revocation(Revoked.MACHINE, f"{SPARED}/{machine.enrolment_id}")


def cut_machines(record: Membership, machines: Iterable[ListedMachine]) -> list[ListedMachine]:
    """Returns those of the revoked `machines` whose open connections are to be ended."""
    return [
        machine
        for machine in machines
        if not record.revocation(Revoked.MACHINE, sparing(machine).subject, machine.datacenter)
    ]


def gateway_leaf_note(machine: ListedMachine) -> Revocation:
    """Returns the row by which a branch reports that one of its clients has had a gateway's leaf."""
    return Revocation(Revoked.MACHINE, f"{GATEWAY_LEAF}/{machine.enrolment_id}")


def may_have_tunnel(record: Membership, machine: ListedMachine) -> bool:
    """Returns True if a machine may have had the leaf that opens its branch's tunnels (ADR 64).

    A server can sign one. A client that has changed its roles has been a server or a gateway.
    """
    note = gateway_leaf_note(machine)
    return bool(
        machine.is_server
        or GATEWAY in machine.roles
        or record.revocation(note.kind, note.subject, machine.datacenter)
        or record.role_changes_of(machine)
    )


def service_revocations(enrolment_id: str, services: Iterable[str], at_s: int) -> list[Revocation]:
    """Returns the rows that end the open connections of a revoked machine's services."""
    names = (quote(folded(name), safe="", errors="replace").lower() for name in services)
    return [Revocation(Revoked.MACHINE, f"{enrolment_id}/{name}", at_s) for name in names]


def revoked_services(record: Membership, machines: Iterable[ListedMachine]) -> Counter[str]:
    """Counts the results of `service_revocations` for these machines by the name of the service.

    Such rows never cross the border of a branch.
    """
    enrolments = {machine.enrolment_id for machine in cut_machines(record, machines)}
    services = services_by_enrolment(record) if enrolments else {}
    return Counter(name for key, names in services.items() if key in enrolments for name in names)


def pruned_services(record: Membership, revoked: Iterable[ListedMachine]) -> Counter[str]:
    """Returns what pruning has taken from the `revoked_services` of the `revoked` machines.

    A count must not fall, or the next revocation would leave older connections open. A confined datacenter's
    tombstones do not cover the rows from its time as a full member, so those count without their machine.
    """
    if not record.tombstones:
        return Counter()
    listed = {machine.enrolment_id for machine in revoked}
    return record.pruned.cut_services + Counter(
        name
        for key, names in services_by_enrolment(record).items()
        if key not in listed and not record.revocation(Revoked.MACHINE, f"{SPARED}/{key}")
        for name in names
    )


def services_by_enrolment(record: Membership) -> dict[str, list[str]]:
    """Returns the names in all results of `service_revocations`."""
    services: dict[str, list[str]] = {}
    for row in record.revocations.values():
        enrolment_id, _, name = row.subject.rpartition("/")
        is_plain = enrolment_id not in ("", *NOTES) and SCOPE_END not in enrolment_id
        if row.kind is Revoked.MACHINE and is_plain:
            services.setdefault(enrolment_id, []).append(unquote(name))
    return services
