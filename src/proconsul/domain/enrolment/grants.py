"""The service names that an operator grants to a machine, and the tokens that follow from them (ADR 41)."""

from __future__ import annotations

import re
from collections.abc import Collection
from typing import Annotated

from msgspec import Struct
from msgspec.structs import replace

from proconsul.compat.capabilities import Capability
from proconsul.domain.catalog.types import SIDECAR_SUFFIX
from proconsul.domain.enrolment.machines import EDGE_SERVICE
from proconsul.domain.errors import DomainError, GrantRefusedError
from proconsul.domain.options import WriteRequest
from proconsul.util.refusal import Refusal

SERVICES_MAX = 64
"""How many names one machine may have."""
MANAGED_BY = {"managed-by": "proconsul"}
"""The metadata of the registrations and config entries that `services add` causes."""
_KIND_PREFIX = "service:"
_NAME = re.compile(r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?")


class Grant(Struct, frozen=True, order=True, omit_defaults=True):
    """A row of the membership record. A successor under the machine's name does not inherit it."""

    enrolment_id: str
    service: str
    changes: int = 0
    """Odd while the name is granted. It only grows, so that no restore undoes a withdrawal."""
    # Older servers drop the next two fields, and a merge brings them back.
    withdrawn_s: Annotated[int, Capability.WITHDRAWALS] = 0
    """The Unix time of the last withdrawal, or 0."""
    cutoffs: Annotated[int, Capability.WITHDRAWALS] = 0
    """The number of the last withdrawal that has ended open connections: `0 <= cutoffs <= withdrawals`."""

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
    def withdrawals(self) -> int:
        return self.changes // 2

    def withdrawn(self, now_s: int, *, cuts: bool) -> Grant:
        """Returns the row that withdraws the name. It ends open connections if `cuts` is True."""
        row = self.switched(is_active=False)
        return replace(
            row,
            withdrawn_s=now_s if self.is_active else self.withdrawn_s or now_s,
            cutoffs=row.withdrawals if cuts else row.cutoffs,
        )

    def switched(self, *, is_active: bool) -> Grant:
        """Returns the row that grants or withdraws the name."""
        return replace(self, changes=self.changes + (is_active != self.is_active))

    def scoped(self, scope: str) -> Grant:
        """Returns the row that counts only for the machines in a `Membership.scope`."""
        return replace(self, enrolment_id=scope + self.enrolment_id)

    def merged(self, other: Grant) -> Grant:
        """Returns this row with the greater of each number."""
        return replace(
            self,
            changes=max(self.changes, other.changes),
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


def branch_mark(branch: str) -> dict[str, str]:
    """Returns the metadata of a config entry that `services add` causes in a branch, for it alone."""
    return {**MANAGED_BY, "branch": branch}


def service_kind(service: str) -> str:
    """Returns the kind of a machine's token for a service."""
    return _KIND_PREFIX + service


def service_of(kind: str) -> str:
    """Returns the service of a kind of token, or "" for the kinds that belong to roles."""
    return kind.removeprefix(_KIND_PREFIX) if kind.startswith(_KIND_PREFIX) else ""


def name_problem(service: str) -> Refusal | None:
    """Returns why a name cannot be granted, or None."""
    if not _NAME.fullmatch(service):
        return Refusal("must have 1 to 63 lower-case letters, digits and inner dashes")
    if service in ("consul", "mesh-gateway") or service.endswith(SIDECAR_SUFFIX):
        return Refusal("is reserved for servers, gateways or sidecars: choose another")
    return None


def check_grantable(services: Collection[str]) -> None:
    """Raises `GrantRefusedError` for the edge's name. Grants of earlier releases stay valid (ADR 73)."""
    if EDGE_SERVICE in services:
        raise GrantRefusedError(
            f"the service name {EDGE_SERVICE} is reserved for `proconsul setup -role edge`: choose another"
        )


def check_names(services: Collection[str]) -> None:
    """Raises `DomainError` unless one machine may have all these names."""
    if len(services) > SERVICES_MAX:
        raise DomainError(f"a machine may have at most {SERVICES_MAX} service names")
    for service in services:
        if problem := name_problem(service):
            raise DomainError(f"the service name {service[:70]!r} {problem}")
