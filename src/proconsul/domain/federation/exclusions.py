"""Derives from the membership record whose mesh certificates are refused, and whose connections end.

A stolen leaf is valid for days, and a removed datacenter can sign new ones. So certificates name their
requester, and the proxies' trust anchors exclude such names. An intermediate names its *holder*, which is one
incarnation of a datacenter: `dc2.0`, or `dc2.1` once the name was removed and admitted again. A leaf carries
the *marker* of the machine that has requested it.

    event                                             excluded              closes connections
    a datacenter is removed                           its holder            see `Roles.cutoffs`
    a machine is revoked: its key and its enrolment   its marker            those of its services
    the same with `-keep-connections`                 its marker            no
    a machine is only replaced or retired             see `ended_grants`    no

Proxies close connections when a count of such events rises. A count must therefore never fall, not even when
the machine is pruned. Otherwise the next revocation would only restore the old count, and would close
nothing.

The record has no rows of their own for some facts, so they are stored as revocations with special subjects:

    spared/ENROLMENT          the machine's revocation leaves connections open
    gateway-leaf/ENROLMENT    this client of a branch has had a gateway's leaf
    ENROLMENT/SERVICE         the machine's revocation closes the connections of this service

See docs/design/envoy.md.
"""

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
`ended_grants` adds the same number again, or more for recent withdrawals."""
BRANCH_MARKERS_MAX = 128
INCARNATIONS_MAX = 64
"""How many incarnations of one name are excluded. An intruder may have raised the count at will."""
REVOKED_SERVER_S = 7 * 86400
"""For this long after a server's revocation, replaced roots end early. A later rotation is routine."""


def removed_holders(roles: Roles) -> set[str]:
    """Returns the incarnations of datacenters that were removed, including those whose name has returned.

    If `dc2` was removed, admitted again and removed again, these are `dc2.0` and `dc2.1`. Only the first 32
    and the last 32 incarnations of one name count.
    """
    return {
        holder_name(name, incarnation)
        for name, count in roles.removals.items()
        for removed in [range((count + 1) // 2)]
        for incarnation in (*removed[: INCARNATIONS_MAX // 2], *removed[-INCARNATIONS_MAX // 2 :])
    }


def expelled_holders(roles: Roles) -> set[str]:
    """Returns the incarnations that were full members, and were removed or confined since.

    These are the holders in `Roles.cutoffs`, and all removed ones other than the last incarnation of each
    name that was a branch. The roles do not say whether an earlier incarnation of such a name was a branch
    too, so that counts as expelled. For example, a removed branch is not expelled, but its old incarnation is
    once the name returns as a branch.
    """
    confined = {holder_name(*row) for row in (roles.confined or {}).items()}
    return (removed_holders(roles) - confined).union(roles.cutoffs or ())


def marker_of(machine: ListedMachine) -> str:
    """Returns the name that all leaves of a machine carry."""
    holder = holder_name(machine.datacenter, machine.incarnation)
    return machine_marker(holder, machine.enrolment_id)


def revoked_machines(record: Membership) -> list[ListedMachine]:
    """Returns one row of each machine whose key and enrolment are both revoked, the latest revocation last.

    A replaced or retired machine has only its enrolment revoked, and does not count. Nor does a pruned one.
    """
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
    """Returns the row that keeps a machine's revocation from closing open connections."""
    return Revocation(Revoked.MACHINE, f"{SPARED}/{machine.enrolment_id}")


def cut_machines(record: Membership, machines: Iterable[ListedMachine]) -> list[ListedMachine]:
    """Returns those of the revoked `machines` that have no `sparing` row, and so close connections."""
    return [
        machine
        for machine in machines
        if not record.revocation(Revoked.MACHINE, sparing(machine).subject, machine.datacenter)
    ]


def gateway_leaf_note(machine: ListedMachine) -> Revocation:
    """Returns the row by which a branch reports that one of its clients has had a gateway's leaf."""
    return Revocation(Revoked.MACHINE, f"{GATEWAY_LEAF}/{machine.enrolment_id}")


def may_have_tunnel(record: Membership, machine: ListedMachine) -> bool:
    """Returns True if a machine may have had the leaf that opens its branch's reverse tunnels.

    That holds for a gateway, and for a server, which can sign such a leaf. It also holds for a client with a
    `gateway_leaf_note`, and for any machine that has changed its roles, since it may have been one of those.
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
    """Counts for each service how many of these revoked machines close its connections.

    It reads the rows of `service_revocations`. Those never enter or leave a branch.
    """
    enrolments = {machine.enrolment_id for machine in cut_machines(record, machines)}
    services = services_by_enrolment(record) if enrolments else {}
    return Counter(name for key, names in services.items() if key in enrolments for name in names)


def pruned_services(record: Membership, revoked: Iterable[ListedMachine]) -> Counter[str]:
    """Returns the counts that `revoked_services` lacks because their machines were pruned.

    Most are in the tombstones. But the tombstones of a confined datacenter do not cover the rows from its
    time as a full member. Such a row therefore counts here if its machine is not among the `revoked`, and was
    not spared.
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
