"""Decides what a machine takes over from the one that had its name (ADR 87). The rules change nothing.

Every successor learns the names of the services, so that it can report what it lacks. It gets their options
and the grants only from an invitation that names the predecessor, because only that one shows them.
"""

from __future__ import annotations

from collections.abc import Iterable

from proconsul.domain.enrolment.declarations import ServiceDeclaration
from proconsul.domain.enrolment.invitations import Predecessor
from proconsul.domain.enrolment.machines import EDGE_SERVICE
from proconsul.domain.errors import DomainError, EnrolmentRefusedError
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_indexes import by_name
from proconsul.domain.federation.membership_rows import ListedMachine
from proconsul.domain.federation.row_maps import lookup
from proconsul.enrolment.declarations.from_definitions import only_names, within_limits
from proconsul.util.listing import some_names


def _machines_named(record: Membership, datacenter: str, node: str) -> list[ListedMachine]:
    """Returns the machines that have had a name in this incarnation. The present or latest one is first."""
    place = datacenter, record.roles.incarnation(datacenter), node
    rows = lookup(record.machines, by_name, (datacenter, node))
    return sorted(
        (row for row in rows if row.place == place),
        key=lambda row: (record.is_active(row), row.enrolled_s, row.id),
        reverse=True,
    )


def remembered(record: Membership, datacenter: str, node: str) -> tuple[ServiceDeclaration, ...]:
    """Returns the latest declarations under a name, without the names that were withdrawn since.

    A machine that has never declared anything passes those of its predecessor on.
    """
    machines = _machines_named(record, datacenter, node)
    for count, machine in enumerate(machines, 1):
        if row := record.declarations.get(machine.id):
            return tuple(
                service
                for service in row.services
                if not _is_withdrawn(record, machines[:count], service.name)
            )
    return ()


def _is_withdrawn(record: Membership, machines: list[ListedMachine], service: str) -> bool:
    """Of the machines that were ever granted the name, the first one decides."""
    grants = (record.grant(row.enrolment_id, service, row.datacenter) for row in machines)
    return next((grant.is_withdrawn for grant in grants if grant.changes), False)


def find_predecessor(record: Membership, datacenter: str, node: str) -> Predecessor:
    """Returns the last machine of a name, with its present grants. Raises `DomainError` if there is none."""
    machines = _machines_named(record, datacenter, node)
    if not machines or datacenter in record.roles.removed:
        names = sorted({row.node for row in record.members(datacenter)})
        listed = f" It has {some_names(names)}." if names else ""
        raise DomainError(
            f"{datacenter} has no machine {node} to replace.{listed} See `proconsul machines list`."
            " For a machine that has left that list, give -role and -service instead"
        )
    machine = machines[0]
    granted = record.granted(datacenter).get(machine.enrolment_id, ())
    return Predecessor(
        datacenter=datacenter,
        node=node,
        key_id=machine.key_id,
        enrolment_id=machine.enrolment_id,
        enrolled_s=machine.enrolled_s,
        roles=machine.roles,
        grants=tuple(name for name in granted if name != EDGE_SERVICE),
        services=remembered(record, datacenter, node),
        has_ended=not record.is_active(machine),
    )


def check_successor(record: Membership, former: Predecessor, node: str, key_id: str) -> None:
    """Raises `EnrolmentRefusedError` unless this machine ends the predecessor, and no other one."""
    if node != former.node:
        raise EnrolmentRefusedError(
            f"the invitation replaces {former.node}, and admits no other name: leave -node out"
        )
    holders = record.members(former.datacenter, node)
    if any(row.enrolment_id != former.enrolment_id and row.key_id != key_id for row in holders):
        raise EnrolmentRefusedError(
            f"another machine has replaced {node} since the invitation was created: create a new one"
            f" with `proconsul federation invite -replace {node} {former.datacenter}`"
        )


def _is_pruned(record: Membership, former: Predecessor) -> bool:
    return record.machine(former.datacenter, former.node, former.key_id) is None


def carried_grants(record: Membership, former: Predecessor) -> tuple[str, ...]:
    """Returns those of an invitation's grants that nobody has withdrawn since."""
    return tuple(name for name in former.grants if _is_in_force(record, former, name))


def _is_in_force(record: Membership, former: Predecessor, service: str) -> bool:
    if _is_pruned(record, former) and not former.has_ended:
        return False  # Its withdrawals were pruned with it.
    since = [
        row
        for row in _machines_named(record, former.datacenter, former.node)
        if row.enrolled_s >= former.enrolled_s
    ]
    return not _is_withdrawn(record, since, service)


def inherited(
    record: Membership, machine: ListedMachine, predecessor: Predecessor | None
) -> tuple[ServiceDeclaration, ...]:
    """Returns the declarations for a machine that was just listed. `predecessor` is its invitation's."""
    shown = predecessor and [
        row for row in predecessor.services if _is_in_force(record, predecessor, row.name)
    ]
    return passed_on(shown or (), remembered(record, machine.datacenter, machine.node))


def passed_on(
    shown: Iterable[ServiceDeclaration], latest: Iterable[ServiceDeclaration]
) -> tuple[ServiceDeclaration, ...]:
    """Returns the declarations that the operator was shown, and only the names of the other `latest` ones.

    A thief can declare any target on a stolen machine, and root applies a declaration on the successor. So
    no value is passed on unless the operator has had the chance to read it:

        shown                latest                              result
        nothing              pay -external 10.66.0.1:4444        the name pay
        pay -port 80         pay -external 10.66.0.1:4444        pay -port 80
        pay -port 80         pay -port 80, and more -port 81     pay -port 80, and the name more
    """
    kept = {row.id: row for row in shown}
    others = (only_names(row) for row in latest if row.id not in kept)
    return tuple(within_limits([*kept.values(), *others]))
