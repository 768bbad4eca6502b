"""Finds the mesh certificates that are refused although their machine's key is not revoked.

A leaf certificate is valid for days, but a machine has to stop acting as a service when it loses that name.
So each leaf carries *markers*, which are names for the machine that has requested it, and for its grant or
role. Proxies refuse a leaf with an excluded marker. This module derives these markers from the membership
record:

    event                                             excluded marker                  closes connections
    a service name is withdrawn from a machine        that of each withdrawn grant     if it is a cutoff
    a machine lacks the role of a gateway, an edge    that of the role                 no
      or an entrance after a change of its roles
    a machine is replaced or retired, and was an      that of the whole machine        no
      edge or entrance, or ever had a service name
      or declared devices

A *cutoff* is a withdrawal without `-keep-connections`. The marker of a grant contains the number of earlier
withdrawals. If `db` is granted, withdrawn and granted again, the leaves with the number 0 stay excluded, and
the new ones have the number 1. A role has no such number, so its earlier leaves work again if it returns.

A withdrawal is *recent* while its leaves can be valid, and is never dropped then. Each datacenter may have
8,192 such markers, but a branch only 128 in other datacenters, or 2,048 with declared devices. Beyond that,
coarser markers replace them until enough leaves have expired: first those of the whole machines with the most
withdrawals, and then one for the whole datacenter. That also refuses innocent leaves, but only of that site.

The other markers fill the space up to 1,024, or 128 for a branch, and the oldest ones are dropped. They
include expired withdrawals, because clocks can be wrong, and a site that was cut off may have issued later
leaves. Machines whose keys are revoked have a separate limit, and `exclusions` handles them.

A stored token that lacks the count of its grant's changes, as the earliest ones do, stays valid in a
branch that misses both a withdrawal and the next grant.

See docs/design/envoy.md.
"""

from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping
from itertools import islice
from typing import NamedTuple

from proconsul.domain.enrolment.grants import Grant
from proconsul.domain.enrolment.machines import EDGE, PROCESS_ROLES, SSH
from proconsul.domain.federation.exclusions import BRANCH_MARKERS_MAX, MARKERS_MAX, marker_of
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_indexes import by_enrolment, by_kind, changed_enrolment
from proconsul.domain.federation.membership_rows import SCOPE_END, ListedMachine, Revoked
from proconsul.domain.federation.roles import holder_name
from proconsul.domain.federation.row_maps import grouped, lookup
from proconsul.domain.mesh.ca.anchors import grant_marker, holder_domain, role_marker

RECENT_MARKERS_MAX = 8192
"""The limit for the recent withdrawals of one datacenter. It adds about 500 kB to each anchor."""
DEVICE_MARKERS_MAX = 2048
"""The limit for a branch that the centre lets serve devices, since one write may remove hundreds."""
WITHDRAWALS_MAX = 32
"""How many of the latest withdrawals of one name from one machine are excluded after they have expired."""
CUTOFFS_MAX = 256
"""How many withdrawals of one grant can close connections. A machine gets no more tokens than that."""
PRECEDENCE_S = 72 * 3600
"""For this long, a withdrawal outranks later routine events such as retirements."""
CUTOFF = "cutoff"
"""The kind of tombstone for `GRANT/NUMBER`, with a number from `cutoffs_of`."""


class EndedGrant(NamedTuple):
    """A marker to exclude. If there are too many, those with the highest `rank` stay."""

    rank: tuple[int, int]
    marker: str
    machine: ListedMachine


class Withdrawals(NamedTuple):
    """The effect of all withdrawals in a record."""

    recent: list[tuple[ListedMachine, str]]
    """The markers that have to be excluded, each with a machine of its datacenter."""
    expired: list[EndedGrant]
    cut_services: Counter[str]
    """The cutoffs by service. Those of other branches do not count."""
    cut_by_holder: dict[tuple[str, int], Counter[str]]
    """The cutoffs by datacenter and incarnation, and then by service."""
    overflowed: list[str]
    """The machines and datacenters that `recent` excludes as a whole."""

    @property
    def cut_datacenters(self) -> Counter[tuple[str, int]]:
        """The cutoffs by datacenter and incarnation."""
        return Counter({holder: counts.total() for holder, counts in self.cut_by_holder.items()})


class WithdrawalCache:
    """Keeps the last result of `withdrawals_in`, because most changes of the record do not affect it."""

    def __init__(self) -> None:
        self._sources: object = None
        self._result = Withdrawals([], [], Counter(), {}, [])

    def get(self, record: Membership, here: str = "", expired_s: int = 0) -> Withdrawals:
        """Returns the withdrawals of a record. The caller must not change them."""
        grants = grouped(record.grants, _was_withdrawn).get(True)
        sources = (
            grants,
            _with_withdrawals(record),
            record.roles,
            record.tombstones,
            set(record.site_devices),
            here,
            expired_s,
        )
        if sources != self._sources:
            self._result = withdrawals_in(record, here, expired_s)
            self._sources = sources
        return self._result


def withdrawals_in(record: Membership, here: str = "", expired_s: int = 0) -> Withdrawals:
    """Returns the markers of withdrawn grants, and counts the withdrawals that close connections.

    All leaves from before the Unix time `expired_s` have expired. A grant stores only the time of its last
    withdrawal, so that decides for its earlier ones, too. A branch can choose the counters and the times of
    its grants, so the cost in the datacenter `here` does not grow with them.
    """
    found = Withdrawals([], [], Counter(), {}, [])
    for grant in lookup(record.grants, _was_withdrawn, True):
        if SCOPE_END not in grant.enrolment_id:
            found.cut_services[grant.service] += len(cutoffs_of(record, grant))
    by_holder = defaultdict[tuple[str, int], dict[Grant, ListedMachine]](dict)
    for machine in _with_withdrawals(record):
        by_holder[machine.place[:2]].update(dict.fromkeys(grants_of(record, machine), machine))
    for holder, grants in sorted(by_holder.items()):
        counts = found.cut_by_holder[holder] = Counter()
        for grant in grants:
            counts[grant.service] += len(cutoffs_of(record, grant, holder[0]))
        is_branch = record.roles.was_branch(*holder)
        expired = {row: owner for row, owner in grants.items() if row.withdrawn_s <= expired_s}
        limit = BRANCH_MARKERS_MAX if is_branch else MARKERS_MAX
        found.expired.extend(islice(_latest_first(expired), limit))
        recent = {
            row: owner for row, owner in grants.items() if row.withdrawals and row not in expired
        }
        limit = RECENT_MARKERS_MAX
        if is_branch and holder[0] != here:
            limit = DEVICE_MARKERS_MAX if holder[0] in record.site_devices else BRANCH_MARKERS_MAX
        _add_recent(found, recent, limit)
    found.expired.sort()
    return found


def _add_recent(found: Withdrawals, grants: Mapping[Grant, ListedMachine], limit: int) -> None:
    """Adds at most `limit` markers that cover all withdrawals of these grants of one datacenter."""
    counts = Counter[ListedMachine]()
    for grant, machine in grants.items():
        counts[machine] += grant.withdrawals
    if len(counts) > limit:
        machine = min(counts)
        found.recent.append((machine, holder_domain(holder_name(*machine.place[:2]))))
        found.overflowed.append(machine.datacenter)
        return
    needed = counts.total()
    whole = set[ListedMachine]()
    for machine in sorted(counts, key=lambda row: (-counts[row], row)):
        if needed > limit:
            needed -= counts[machine] - 1
            whole.add(machine)
            found.recent.append((machine, marker_of(machine)))
            found.overflowed.append(f"{machine.datacenter}/{machine.node}")
    found.recent.extend(
        (machine, grant_marker(marker_of(machine), grant.service, number))
        for grant, machine in grants.items()
        if machine not in whole
        for number in range(grant.withdrawals)
    )


def _latest_first(grants: Mapping[Grant, ListedMachine]) -> Iterator[EndedGrant]:
    for grant in sorted(grants, key=lambda row: (-row.withdrawn_s, row.id)):
        machine = grants[grant]
        for number in range(grant.withdrawals)[::-1][:WITHDRAWALS_MAX]:
            marker = grant_marker(marker_of(machine), grant.service, number)
            yield EndedGrant((grant.withdrawn_s + PRECEDENCE_S, number), marker, machine)


def ended_grants(record: Membership, withdrawals: Withdrawals) -> list[EndedGrant]:
    """Returns the markers to exclude beside `withdrawals.recent`, in ascending order of rank.

    Callers drop the first ones if there are too many. The rank is the time of the event. A withdrawal counts
    as 72 hours later than it was, so that routine retirements do not displace it first.
    """
    return sorted(
        (*withdrawals.expired, *_of_dropped_roles(record), *_of_departed_machines(record))
    )


def _of_dropped_roles(record: Membership) -> Iterator[EndedGrant]:
    """Yields the marker of each role that gets leaves, for each machine that lacks it after a change.

    The record does not say which roles a machine had before, so it may never have had the role.
    """
    changed = filter(None, grouped(record.revocations, changed_enrolment))
    for machine in lookup(record.machines, by_enrolment, *changed):
        for role in PROCESS_ROLES:
            if role not in machine.roles and record.role_changes_of(machine):
                marker = role_marker(marker_of(machine), role)
                yield EndedGrant((machine.enrolled_s, 0), marker, machine)


def _of_departed_machines(record: Membership) -> Iterator[EndedGrant]:
    """Yields the markers of replaced and retired machines that were an edge or entrance, or had a name."""
    revocations = lookup(record.revocations, by_kind, Revoked.MACHINE)
    enrolments = {row.subject.rpartition(SCOPE_END)[2] for row in revocations}
    for machine in lookup(record.machines, by_enrolment, *enrolments):
        end = record.revocation(Revoked.MACHINE, machine.enrolment_id, machine.datacenter)
        is_revoked = record.revocation(Revoked.KEY, machine.key_id, machine.datacenter)
        has_role = EDGE in machine.roles or SSH in machine.roles
        has_devices = f"{machine.datacenter}/{machine.node}" in record.device_grants
        if end and not is_revoked and (has_role or has_devices or _rows_of(record, machine)):
            yield EndedGrant((end.at_s, 0), marker_of(machine), machine)


def grants_of(record: Membership, machine: ListedMachine) -> list[Grant]:
    """Returns one grant without a scope for each service name that a machine has or had, sorted."""
    names = sorted({row.service for row in _rows_of(record, machine)})
    return [record.grant(machine.enrolment_id, name, machine.datacenter) for name in names]


def _rows_of(record: Membership, machine: ListedMachine) -> list[Grant]:
    owner = machine.enrolment_id
    return lookup(record.grants, by_enrolment, owner, record.scope(machine.datacenter) + owner)


def cutoffs_of(record: Membership, grant: Grant, branch: str = "") -> range:
    """Returns the numbers of a grant's cutoffs, from 0, that no tombstone counts yet.

    Pruning moves each cutoff from the grant to a tombstone, the lowest number first, so that the total stays
    the same. If `grant.cutoffs` is 3 and the first has a tombstone, the result is `range(1, 3)`. At most 256
    count.
    """
    incarnation = record.roles.incarnation(branch)
    numbers = range(min(grant.cutoffs, CUTOFFS_MAX))

    def is_unpruned(number: int) -> bool:
        return not record.pruned.has(CUTOFF, f"{grant.id}/{number}", branch, incarnation)

    return numbers if is_unpruned(0) else numbers[bisect_left(numbers, True, key=is_unpruned) :]


def _with_withdrawals(record: Membership) -> list[ListedMachine]:
    grants = lookup(record.grants, _was_withdrawn, True)
    enrolments = {row.enrolment_id.rpartition(SCOPE_END)[2] for row in grants}
    return lookup(record.machines, by_enrolment, *enrolments)


def _was_withdrawn(grant: Grant) -> bool:
    return grant.withdrawals > 0
