"""The config entry `service-failover`, which Consul does not have (docs/design/calls.md).

It is a kind of its own, because Consul 1.8 would accept a new field in `service-resolver` and ignore it.

The compiler of discovery chains turns the leader's ranking into ordinary failover targets. For DNS, servers
add the ranking to a health response that has no passing instance, and the agent asks these datacenters with
its own token.
"""

import re
from collections.abc import Iterator
from typing import Annotated, override

from msgspec import UNSET

from proconsul.compat.capabilities import Capability
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.catalog.types import CONSUL_SERVICE
from proconsul.domain.fields import Later
from proconsul.domain.mesh.config_entries.entry import WILDCARD, ConfigEntry
from proconsul.util.gocase import go_lower
from proconsul.util.goquote import go_quote as quote

SERVICE_FAILOVER = "service-failover"
NEAREST = "nearest"
NONE = "none"


class ServiceFailoverConfigEntry(ConfigEntry, frozen=True, gc=False):
    """Lets calls and DNS fail over to the nearest datacenter. The name `*` sets the default."""

    KIND = SERVICE_FAILOVER

    mode: str = ""
    mesh_only: Annotated[Later[bool], Capability.GRANTS] = UNSET
    datacenters: Annotated[Later[list[str]], Capability.FAILOVER_LISTS] = UNSET
    separate: Annotated[Later[list[str]], Capability.FAILOVER_LISTS] = UNSET

    def includes(self, datacenter: str) -> bool:
        """Returns True if the lists let calls fail over to this datacenter."""
        is_listed = not self.datacenters or datacenter in self.datacenters
        return is_listed and datacenter not in (self.separate or ())

    @override
    def named_datacenters(self) -> list[str]:
        return [*(self.datacenters or ()), *(self.separate or ())]

    @override
    def problems(self) -> Iterator[str]:
        if not self.name or (WILDCARD in self.name and self.name != WILDCARD):
            yield 'Name must be the name of one service, or "*" for all services'
        yield from super().problems()
        if self.mode not in (NEAREST, NONE):
            yield f'Mode must be "{NEAREST}" or "{NONE}", and not {quote(self.mode[:64])}'
        for name in (*(self.datacenters or ()), *(self.separate or ())):
            if not re.fullmatch("[a-z0-9_-]+", name):
                yield f"{quote(name[:64])} is not the name of a datacenter in lower case"
        if self.mode == NEAREST and go_lower(self.name) == CONSUL_SERVICE:
            yield 'the service "consul" cannot fail over, because agents find their own servers by it'

    @override
    def can_read(self, authorizer: Authorizer) -> bool:
        return self.name == WILDCARD or super().can_read(authorizer)

    @override
    def can_write(self, authorizer: Authorizer) -> bool:
        return authorizer.mesh_write() if self.name == WILDCARD else super().can_write(authorizer)
