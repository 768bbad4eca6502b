"""Decides which open connections a calling proxy ends, because their other end may be a thief.

A revoked machine closes nothing itself, so its callers have to. They do not know which instance a
connection leads to, and close those to the same service in the same datacenter.

See docs/design/envoy.md.
"""

from collections.abc import Mapping

from msgspec import field

from proconsul.domain.base import GoStruct

type Callee = tuple[str, str]
"""The datacenter and the name of a service."""


class CalledCutoffs(GoStruct, frozen=True):
    """Counts the events that end the connections to the services of one datacenter."""

    total: int = 0
    services: dict[str, int] = field(default_factory=dict)
    """The part of `total` that concerns only one service, by its name in lower case."""

    def concerning(self, service: str) -> int:
        """Returns how many events may concern a service. Those without a name concern all."""
        return self.total - sum(self.services.values()) + self.services.get(service.lower(), 0)


def is_cut(
    callee: Callee, before: Mapping[str, CalledCutoffs], after: Mapping[str, CalledCutoffs]
) -> bool:
    """Returns True if the connections to a service end between two versions of the counts by datacenter.

    The total has to rise, too. When a branch prunes a machine, its withdrawals stay in the total but lose
    their names, and that must close nothing.
    """
    datacenter, service = callee
    if (new := after.get(datacenter)) is None:
        return False
    old = before.get(datacenter, CalledCutoffs())
    return new.total > old.total and new.concerning(service) > old.concerning(service)
