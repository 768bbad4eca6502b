"""Decides what a machine takes over from the one that had its name, which is its *predecessor*.

A replacement for a dead machine should not come back empty and look healthy. Each machine therefore
*declares* its services, with the options of `services add`, in the membership record. But the predecessor may
have been stolen, and a thief can declare anything. So a successor gets only the options and grants that an
operator was shown when creating the invitation:

    the invitation                     names of the services    their options    grants
    has `-replace` for this machine    yes                      those shown      those shown
    is any other                       yes                      none             none

The names let the successor report what it lacks. A name that was withdrawn from the predecessor is not passed
on, even if that happened after the invitation was created. The rules take values and change nothing.

A successor that is replaced in turn passes on the names that it still lacks. An invitation carries nothing if
its predecessor is pruned meanwhile, because the withdrawals are forgotten, too. Without an invitation, `setup
-from-snapshot` shows and passes on the options in the snapshot, and only the names of later instances.

See docs/design/membership-record.md.
"""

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
    """Returns the latest declarations under a node name, without the services that were withdrawn since.

    If the latest machine has never declared anything, those of the machine before it count, and so on.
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
    """Returns True if a service name is withdrawn from the latest of these machines that was ever granted it.

    `machines` must begin with the latest. If none of them was ever granted the name, it is not withdrawn.
    """
    grants = (record.grant(row.enrolment_id, service, row.datacenter) for row in machines)
    return next((grant.is_withdrawn for grant in grants if grant.changes), False)


def find_predecessor(record: Membership, datacenter: str, node: str) -> Predecessor:
    """Returns the last machine of a name, with its declarations and its present grants other than `edge`.

    An active machine is preferred, but a revoked one also counts. Raises `DomainError` if the present
    incarnation of the datacenter lists no machine of that name, or if the datacenter is removed.
    """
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
    named = record.device_grants.get(f"{datacenter}/{node}")
    is_named = named is not None and named.enrolment_id == machine.enrolment_id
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
        device_networks=named.networks if named and is_named else (),
    )


def check_successor(record: Membership, former: Predecessor, node: str, key_id: str) -> None:
    """Raises `EnrolmentRefusedError` unless the new machine would replace the invitation's predecessor.

    It must have the same node name. No third machine may be active under that name, since the operator has
    not agreed to replace that one. The new machine itself may be, because it may repeat its request.
    """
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
    """Returns those of the grants in an invitation's predecessor that are still in force."""
    return tuple(name for name in former.grants if _is_in_force(record, former, name))


def _is_in_force(record: Membership, former: Predecessor, service: str) -> bool:
    """Returns True unless a name was withdrawn from the predecessor, or from a later machine of its name.

    Pruning a machine also deletes its withdrawals. So nothing is in force if the predecessor was active when
    the invitation was created, and was pruned since. If it had ended by then, the names in the invitation go
    on counting.
    """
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
