"""Limits the memory and disk space that the services and checks of one agent take together.

Consul has no such limit. Everything that is registered counts, but only requests over HTTP are refused, so
an agent always starts with what its configuration and its data directory contain.
"""

from collections import Counter
from collections.abc import Iterable
from typing import Literal, NamedTuple

from proconsul.domain.catalog.bounds import size_of
from proconsul.domain.catalog.definitions import CheckType, DefinitionError
from proconsul.domain.catalog.types import HealthCheck, NodeService
from proconsul.runtime.budget import ByteBudget
from proconsul.util.goquote import go_quote

BYTES_MAX = 256 << 20
"""The limit for all services and checks. A registration that does not raise their size is still accepted."""
NAME_BYTES_MAX = 128 << 20
"""The limit for the services of one name with their checks, so that one token cannot take it all."""
ROW_BYTES = 8 * 1024
"""The bytes added to the texts of each service and check, for its objects, its file and its output."""
_VALUE_BYTES = 64
"""The bytes added to the text of each item of a list or map."""

type ClaimKind = Literal["service", "check"]


class Claim(NamedTuple):
    """The estimated size in bytes of one service or check."""

    key: tuple[ClaimKind, str]
    """The kind and the ID."""
    name: str
    """The name of the service; empty for checks of the node."""
    size: int


def service_claim(service: NodeService, token: str) -> Claim:
    """Returns the capacity that a service needs, without its checks."""
    return Claim(("service", service.id), service.service, _bytes_of((service, token)))


def check_claim(
    check: HealthCheck, how: CheckType | None, token: str, service: NodeService | None
) -> Claim:
    """Returns the capacity that a check needs. `service` is None for the node, and `how` for maintenance."""
    size = _bytes_of((check.check_id, check.name, check.notes, how, token))
    if service is None:
        return Claim(("check", check.check_id), "", size)
    return Claim(("check", check.check_id), service.service, size + repeated_bytes(service))


def repeated_bytes(service: NodeService) -> int:
    """Returns the estimated bytes of each check of a service, which repeats its ID, name and tags."""
    tags = sum(len(tag) + 16 for tag in service.tags or ())
    return 256 + len(service.id) + len(service.service) + tags


def _bytes_of(parts: tuple[object, ...]) -> int:
    size = size_of(parts)
    return ROW_BYTES + size.chars + size.values * _VALUE_BYTES


class Capacity:
    """The claims of all services and checks of an agent."""

    def __init__(self) -> None:
        self._claims: dict[tuple[ClaimKind, str], Claim] = {}
        self._budget = ByteBudget[str](BYTES_MAX)

    def require(self, claims: Iterable[Claim]) -> None:
        """Raises `DefinitionError` unless the claims fit. They always do if they replace larger ones."""
        growth = Counter[str]()
        for claim in {claim.key: claim for claim in claims}.values():
            growth[claim.name] += claim.size
            if (old := self._claims.get(claim.key)) is not None:
                growth[old.name] -= old.size
        for name, size in growth.items():
            if size > 0 and self._budget.held(name) + size > NAME_BYTES_MAX:
                what = f"instances and checks of {go_quote(name)}" if name else "checks of the node"
                raise _full(what, NAME_BYTES_MAX)
        if growth.total() > 0 and self._budget.total + growth.total() > BYTES_MAX:
            raise _full("services and checks", BYTES_MAX)

    def take(self, claim: Claim) -> None:
        """Counts the claim instead of an earlier one with its key, even if it does not fit."""
        self.free(*claim.key)
        self._claims[claim.key] = claim
        self._budget.add(claim.name, claim.size)

    def free(self, kind: ClaimKind, row_id: str) -> None:
        """Stops counting a service or check. Unknown IDs are ignored."""
        if (claim := self._claims.pop((kind, row_id), None)) is not None:
            self._budget.add(claim.name, -claim.size)


def _full(what: str, bytes_max: int) -> DefinitionError:
    return DefinitionError(
        f"the {what} would take more than {bytes_max} bytes on this agent, where each counts"
        f" {ROW_BYTES} bytes and its texts; deregister some, or register with another agent"
    )
