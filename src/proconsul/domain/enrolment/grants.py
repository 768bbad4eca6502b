"""The service names that an operator grants to a machine, and the tokens that follow from them.

A machine may run a service only while it has a *grant* for that name. Grants are rows of the membership
record, whose copies are merged in any order, and no restore may undo a withdrawal. So a grant has a counter
that only grows, and is odd while the name is granted. A merge keeps the higher value of each number.

    step                                     changes    is_active    withdrawals    cutoffs
    never granted                            0          False        0              0
    granted                                  1          True         0              0
    withdrawn with `-keep-connections`       2          False        1              0
    granted again                            3          True         1              0
    withdrawn, which closes connections      4          False        2              2

Granting a name that is in force, or withdrawing one that is not, leaves `changes` as it is. If two sides of a
split change the same grant, the side with more changes wins, even if the other side acted later.

A declared device needs no grant, but its removal is a withdrawal too, so that its certificates are refused.
The entry may declare it again, unless an operator has withdrawn the name.

A grant belongs to an enrolment. If it belonged to a node name, any invitation could take over the services of
a dead machine. Any server can make up a grant, as it can create any token.

See docs/design/certificates.md.
"""

from collections.abc import Collection
from copy import replace
from typing import Annotated

from msgspec import Struct

from proconsul.compat.capabilities import Capability
from proconsul.domain.enrolment.machines import EDGE_SERVICE
from proconsul.domain.errors import DomainError, GrantRefusedError
from proconsul.domain.fields import Tag
from proconsul.domain.mesh.service_options import MANAGED_BY_KEY, name_problem
from proconsul.domain.options import WriteRequest

SERVICES_MAX = 256
"""How many names one machine may have."""
MANAGED_BY = {MANAGED_BY_KEY: "proconsul"}
"""The metadata of the registrations and config entries that `services add` causes."""
_KIND_PREFIX = "service:"


class Grant(Struct, frozen=True, order=True, omit_defaults=True):
    """One service name of one enrolment. A successor under the machine's name has another enrolment."""

    enrolment_id: str
    service: str
    changes: int = 0
    """Odd while the name is granted. It only grows, so that no restore undoes a withdrawal."""
    withdrawn_s: Annotated[int, Capability.WITHDRAWALS] = 0
    """The Unix time of the last withdrawal, or 0."""
    cutoffs: Annotated[int, Capability.WITHDRAWALS] = 0
    """The number of the last withdrawal that has ended open connections: `0 <= cutoffs <= withdrawals`."""
    is_removal: Annotated[bool, Capability.DEVICES] = False
    """True if the name is withdrawn only because the machine has lost a declared device."""

    @property
    def id(self) -> str:
        return f"{self.enrolment_id}/{self.service}"

    @property
    def is_active(self) -> bool:
        return self.changes % 2 == 1

    @property
    def is_withdrawn(self) -> bool:
        return self.changes > 0 and not self.is_active

    @property
    def is_barred(self) -> bool:
        """True if an operator has withdrawn the name, so that no declared device can have it either."""
        return self.is_withdrawn and not self.is_removal

    @property
    def withdrawals(self) -> int:
        return self.changes // 2

    def withdrawn(self, now_s: int, *, cuts: bool) -> Grant:
        """Returns the row that withdraws the name at the Unix time `now_s`.

        With `cuts`, open connections are closed, and `cutoffs` becomes the number of withdrawals so far. That
        also works for a name that is withdrawn already, which keeps the time of its withdrawal if it has one.
        A declared device was never granted, so its withdrawal counts as the end of a grant.
        """
        row = self if self.is_barred else self.switched(is_active=True).switched(is_active=False)
        return replace(
            row,
            withdrawn_s=(self.is_barred and self.withdrawn_s) or now_s,
            cutoffs=row.withdrawals if cuts else row.cutoffs,
        )

    def removed(self, now_s: int, *, cuts: bool) -> Grant:
        """Returns the row for the loss of a declared device. An operator's withdrawal stays as it is."""
        return (
            self if self.is_barred else replace(self.withdrawn(now_s, cuts=cuts), is_removal=True)
        )

    def switched(self, *, is_active: bool) -> Grant:
        """Returns the row in which the name is granted or not. It changes no other number than `changes`."""
        if is_active == self.is_active:
            return self
        return replace(self, changes=self.changes + 1, is_removal=False)

    def scoped(self, scope: str) -> Grant:
        """Returns the row with a branch's prefix, such as `shop7@0:`, which limits it to that branch."""
        return replace(self, enrolment_id=scope + self.enrolment_id)

    def merged(self, other: Grant) -> Grant:
        """Returns this row with the greater of each number. In a tie, an operator's withdrawal wins."""
        later = max(self, other, key=lambda row: (row.changes, not row.is_removal))
        return replace(
            self,
            changes=later.changes,
            is_removal=later.is_removal,
            withdrawn_s=max(self.withdrawn_s, other.withdrawn_s),
            cutoffs=max(self.cutoffs, other.cutoffs),
        )


class GrantRequest(WriteRequest, frozen=True):
    """Grants names to `node` of the datacenter `target`, or withdraws them."""

    datacenter: str = ""
    target: str = ""
    node: str = ""
    services: tuple[str, ...] = ()
    withdraw: bool = False
    to_branch: bool = False
    """True if the names are those of the branch `target` itself. There is no `node` then."""
    keep_connections: bool = False
    of_devices: Annotated[bool, Capability.DEVICES, Tag.DROPPABLE] = False
    """True if it names the machine to serve declared devices, or ends that. There are no `services` then."""
    networks: Annotated[tuple[str, ...], Capability.DEVICES, Tag.DROPPABLE] = ()


def branch_mark(branch: str) -> dict[str, str]:
    """Returns the metadata of a config entry that `services add` causes in a branch, for it alone."""
    return {**MANAGED_BY, "branch": branch}


def service_kind(service: str) -> str:
    """Returns the kind of a machine's token for a service."""
    return _KIND_PREFIX + service


def service_of(kind: str) -> str:
    """Returns the service of a kind of token, or "" for the kinds that belong to roles."""
    return kind.removeprefix(_KIND_PREFIX) if kind.startswith(_KIND_PREFIX) else ""


def check_grantable(services: Collection[str]) -> None:
    """Raises `GrantRefusedError` if a new grant has the name `edge`, which the edge's gateway uses.

    Earlier releases could grant that name. Those grants stay valid, so `name_problem` does not refuse it.
    """
    if EDGE_SERVICE in services:
        raise GrantRefusedError(
            f"the service name {EDGE_SERVICE} is reserved for `proconsul setup -role edge`: choose another"
        )


def check_names(services: Collection[str]) -> None:
    """Raises `DomainError` for too many names, or if one of them has a `name_problem`."""
    if len(services) > SERVICES_MAX:
        raise DomainError(f"a machine may have at most {SERVICES_MAX} service names")
    for service in services:
        if problem := name_problem(service):
            raise DomainError(f"the service name {service[:70]!r} {problem}")
