"""Counts, for each datacenter, the events in the membership record that end connections *to* its services.

    event                                                      ends the connections to
    a machine is revoked                                       its services in its datacenter
    a name is withdrawn                                        that service in the machine's datacenter
    a machine loses a declared device                          that device in the machine's datacenter
    a machine of another branch is revoked                     all services of that branch
    a datacenter is removed, or a full member is confined      all its services

Only a branch itself knows for which names its machines have had leaves. With `-keep-connections`, nothing
counts but the removal of a branch. Removed people never count, because nobody calls them.

See docs/design/envoy.md.
"""

from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence

from proconsul.domain.federation import exclusions
from proconsul.domain.federation.ended_grants import Withdrawals
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_rows import ListedMachine
from proconsul.domain.mesh.ca.called import CalledCutoffs
from proconsul.domain.mesh.intentions.types import WILDCARD

BRANCH_NAMES_MAX = 128
"""A branch chooses the names of its services. With more, each withdrawal there concerns all of them."""


def called_cutoffs(
    record: Membership,
    here: str,
    revoked: Sequence[ListedMachine],
    withdrawals: Withdrawals,
    of_branches: Mapping[str, int],
) -> dict[str, CalledCutoffs]:
    """Returns the counts that are not 0. `of_branches` has the totals of other branches, removed or not."""
    roles = record.roles
    by_datacenter = defaultdict[str, Counter[str]](Counter)
    for (holder, service), count in _of_machines(record, revoked, withdrawals):
        if holder[0] == here or not roles.was_branch(*holder):
            by_datacenter[holder[0]][service.lower()] += count
    for name, total in of_branches.items():
        holder = name, roles.incarnation(name)
        named = +withdrawals.cut_by_holder.get(holder, Counter())
        if len(named) > BRANCH_NAMES_MAX or named.total() > total or name in roles.removed:
            named.clear()
        by_datacenter[name] = named + Counter({WILDCARD: total - named.total()})
    for name, row in record.site_devices.items():
        by_datacenter[name].update(row.cutoffs)
    for holder_name, cuts in (roles.cutoffs or {}).items():
        if cuts and (name := holder_name.rpartition(".")[0]) != here:
            by_datacenter[name][WILDCARD] += 1
    return {
        name: CalledCutoffs(
            counts.total(), {key: n for key, n in sorted(counts.items()) if n and key != WILDCARD}
        )
        for name, counts in sorted(by_datacenter.items())
        if counts.total()
    }


def _of_machines(
    record: Membership, revoked: Sequence[ListedMachine], withdrawals: Withdrawals
) -> Iterator[tuple[tuple[tuple[str, int], str], int]]:
    """Yields counts, each with its datacenter and incarnation, and its service."""
    cut = exclusions.cut_machines(record, revoked)
    services = exclusions.services_by_enrolment(record) if cut else {}
    for machine in cut:
        for service in services.get(machine.enrolment_id, ()):
            yield (machine.place[:2], service), 1
    for holder, counts in withdrawals.cut_by_holder.items():
        yield from (((holder, service), count) for service, count in counts.items())
    yield from record.pruned.cut_callees.items()
