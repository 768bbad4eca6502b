"""Says which callers a listener admits, in a form that can be compared with its next version.

A lease cannot express "everybody whom `*` has admitted". So the record of a listener keeps these sets, and
`xds.retirement` closes a filter chain as soon as one of the callers that it may carry has lost all access:

    before              after               closed
    *, api              api                 the chain that callers share
    *                   *, deny web         the chain that callers share
    web                 web, deny dc2/web   that chain, and the chain of web
    web                 *                   nothing
"""

from collections.abc import Iterator
from typing import Annotated

from msgspec import Meta, Struct

from proconsul.domain.mesh.call.access import allows_something
from proconsul.domain.mesh.intentions.types import folded
from proconsul.mesh.envoy.access import ServiceAccess

_DATACENTERS_MAX = 4096
"""It bounds the work for a record that Envoy has forged."""


class _Names(Struct, frozen=True, array_like=True):
    """The admitted services of one datacenter."""

    allowed: frozenset[str]
    has_others: bool
    excepted: frozenset[str]
    """The folded names that `has_others` does not cover."""

    @classmethod
    def of(cls, access: ServiceAccess) -> _Names:
        has_others = allows_something(access.others)
        grants = access.sources.items()
        return cls(
            frozenset(name for name, grant in grants if allows_something(grant)),
            has_others,
            frozenset(folded(name) for name, grant in grants if has_others and grant is not True),
        )

    def admits(self, service: str) -> bool:
        return service in self.allowed or (self.has_others and folded(service) not in self.excepted)

    def includes(self, other: _Names) -> bool:
        if other.has_others and not (self.has_others and self.excepted <= other.excepted):
            return False
        return all(map(self.admits, other.allowed - self.allowed))


class AdmittedCallers(Struct, frozen=True, array_like=True):
    """The services of one cluster or branch that may send some request to one service."""

    general: _Names
    datacenters: Annotated[dict[str, _Names], Meta(max_length=_DATACENTERS_MAX)]
    """For the datacenters with intentions of their own, this replaces `general`."""
    removed: frozenset[str]
    """Removed datacenters are not compared, because the removal decides which connections it closes."""

    @classmethod
    def of(cls, access: ServiceAccess) -> AdmittedCallers:
        own = {name: _Names.of(part) for name, part in access.datacenters.items()}
        return cls(_Names.of(access), own, frozenset(access.removed_datacenters))

    def loses_anybody(self, later: AdmittedCallers) -> bool:
        """Returns True if the later version refuses a caller that this one admits."""
        return not all(new.includes(old) for old, new in self._pairs(later))

    def loses(self, service: str, later: AdmittedCallers) -> bool:
        """Returns True if the later version refuses this service from a datacenter where it may call now."""
        pairs = self._pairs(later)
        return any(old.admits(service) and not new.admits(service) for old, new in pairs)

    def _pairs(self, later: AdmittedCallers) -> Iterator[tuple[_Names, _Names]]:
        yield self.general, later.general
        for name in (self.datacenters.keys() | later.datacenters.keys()) - later.removed:
            yield (
                self.datacenters.get(name, self.general),
                later.datacenters.get(name, later.general),
            )
