"""Decides which datacenters a server probes, so that the cost follows the links. There is no I/O here.

The status of one server covers every datacenter. Probes that all datacenters make, such as those for the
history and the matrix, cover only neighbours, or 200 spokes would probe 40,000 routes over 200 links.
"""

import math
from collections.abc import Collection

from msgspec import Struct

from proconsul.domain.federation.roles import Roles
from proconsul.domain.federation.topology import Topology
from proconsul.util.defaults import STATUS_CONCURRENCY, STATUS_S

SERVERS_MAX = 16
"""The limit for one datacenter in a report."""
SLOTS = 8
"""How many datacenters a server probes together, while their probes are quick.

The probes of one datacenter cost about a tenth of a CPU second at each end. If many more ran together, they
would wait for each other until they time out, and healthy datacenters would look dead.
"""
SLOT_S = STATUS_S * SLOTS / STATUS_CONCURRENCY
"""A distant or dead datacenter gives its slot to the next one after this time, and its probes continue."""


def report_timeout_s(datacenters: int) -> float:
    """Returns the longest time that a report on this many datacenters takes."""
    return STATUS_S + SLOT_S * max(0, math.ceil(datacenters / SLOTS) - 1)


def neighbours(topology: Topology, here: str, primary: str, names: Collection[str]) -> set[str]:
    """Returns those of `names` that have a link with `here`. The primary is a neighbour of all."""
    if here in (primary, *topology.relays):
        return set(names)
    if here in topology.spokes:
        return {name for name in (here, primary, *topology.relays) if name in names}
    return set(names) - ({*topology.spokes} - {primary})


class Coverage(Struct, frozen=True):
    """The datacenters that a report is asked to cover. The default is all."""

    towards: str = ""
    """Limits it to this datacenter, apart from our own, the primary and the relays."""
    neighbours_only: bool = False
    sites: frozenset[str] = frozenset()
    """Limits it in the same way to several datacenters."""

    def select(self, roles: Roles, here: str, primary: str, names: Collection[str]) -> set[str]:
        """Returns those of `names` that get a row. A branch may call only the primary and the relays."""
        hubs = {here, primary, *roles.topology.relays}
        if roles.is_branch(here):
            return hubs.intersection(names)
        if self.towards or self.sites:
            return {*hubs, self.towards, *self.sites}.intersection(names)
        if not self.neighbours_only:
            return set(names)
        near = neighbours(roles.topology, here, primary, names)
        # One relayed route shows whether the relay forwards for us. Each spoke takes the next by name.
        relayed = set(names) - near - roles.branches - roles.often_offline
        return near.union(sorted(relayed, key=lambda name: (name < here, name))[:1])


EVERYWHERE = Coverage()
