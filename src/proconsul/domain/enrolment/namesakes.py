"""Decides whether the instances of one name in several datacenters are one service (docs/design/calls.md).

Two sites may each have a service `db`, with different data. Failover between such *namesakes* would send the
writes for one to the other. So each datacenter chooses with `services add -shared` or `-separate`, and the
primary stores the choices in the name's `service-failover` entry. A datacenter gets calls by failover only if
that entry lists it as shared, so a choice that nobody has made merges nothing.

The *holders* of a name are the datacenters in which a machine has added it. A holder without a choice is
*undecided*. For example, `dc1`, `dc2` and `dc3` all hold `db`:

    command                 shared       separate    undecided
    `-shared` in dc1        dc1                      dc2, dc3
    `-separate` in dc2      dc1          dc2         dc3
    `-shared` in dc3        dc1, dc3     dc2
    `-separate` in dc1      dc3          dc1, dc2

The entries of earlier releases have no list, and fail over to all datacenters that are not separate. They
stay that way until the first `-shared`.
"""

from collections.abc import Collection, Set
from dataclasses import dataclass

from msgspec import UNSET

from proconsul.domain.enrolment.grants import MANAGED_BY
from proconsul.domain.mesh.config_entries.entry import WILDCARD, ConfigEntry
from proconsul.domain.mesh.config_entries.service_failover import (
    NEAREST,
    NONE,
    SERVICE_FAILOVER,
    ServiceFailoverConfigEntry,
)
from proconsul.domain.system_metadata import Record

SHARED = "shared"
SEPARATE = "separate"
UNDECIDED_KEY = "undecided"
"""The key in the entry's metadata that names the datacenters without a choice."""
NAMES_SHOWN = 6
LOCAL_NAMESAKES = Record("local-namesakes", list[str])
"""The services that have had an instance in this datacenter while it has made no choice. They do not fail
over, also after that instance is deregistered."""


@dataclass(frozen=True, slots=True)
class Choices:
    """The datacenters that share one service name, and those that keep their service separate."""

    shared: frozenset[str] | None
    """None stands for all that are not separate, as in the entries of earlier builds."""
    separate: frozenset[str] = frozenset()

    @classmethod
    def of(cls, entry: ConfigEntry | None) -> Choices | None:
        """Returns the choices in an entry, or None unless proconsul manages that entry.

        An entry that an operator has written or edited is not managed, and neither is the one for `*`.
        """
        if not isinstance(entry, ServiceFailoverConfigEntry) or entry.name == WILDCARD:
            return None
        is_open = entry.mode == NEAREST and not entry.datacenters
        shared = None if is_open else frozenset(entry.datacenters or ())
        choices = cls(shared, frozenset(entry.separate or ()))
        meta = {key: value for key, value in (entry.meta or {}).items() if key != UNDECIDED_KEY}
        is_unedited = entry.mesh_only and (entry.mode == NEAREST or not shared)
        return choices if is_unedited and meta == MANAGED_BY else None

    def entry(self, name: str, holders: Set[str]) -> ServiceFailoverConfigEntry:
        """Returns the entry that stores and enforces the choices."""
        undecided = self.undecided(holders)
        return ServiceFailoverConfigEntry(
            SERVICE_FAILOVER,
            name,
            NONE if self.shared == frozenset() else NEAREST,
            mesh_only=True,
            datacenters=sorted(self.shared or ()) or UNSET,
            separate=sorted(self.separate) or UNSET,
            meta=MANAGED_BY | ({UNDECIDED_KEY: listing(undecided)} if undecided else {}),
        )

    def covers(self, datacenter: str) -> bool:
        """Returns True if the datacenter is listed as shared or as separate."""
        return datacenter in self.separate or datacenter in (self.shared or ())

    def leaves_out(self, datacenter: str) -> bool:
        """Returns True if others share the name, and an instance in this datacenter would be undecided."""
        return bool(self.shared) and not self.covers(datacenter)

    def undecided(self, holders: Set[str]) -> set[str]:
        """Returns the holders that are listed neither as shared nor as separate.

        If `shared` is None and only one holder is unlisted, it has no namesake to be confused with, and the
        result is empty.
        """
        unlisted = {name for name in holders if not self.covers(name)}
        return set() if self.shared is None and len(unlisted) < 2 else unlisted

    def sharing(self, datacenter: str, holders: Set[str], by_hand: Set[str]) -> Choices:
        """Returns the choices after `-shared` in a datacenter. It becomes shared, and is no longer separate.

        Other holders that have yet to choose stay undecided. If `shared` was None and there was a single
        holder, which had nothing to choose, the list begins with it. Nothing changes if the datacenter is a
        holder and shared already.

        `by_hand` are the datacenters whose instances were registered without `services add`. No command runs
        there, so they cannot choose. Leave out the separate datacenters. If just one other datacenter then
        has the name, and it is in `by_hand`, it becomes shared too. With `by_hand` of `dc2`, `-shared` in
        `dc1` thus lists both, unless `dc3` also has the name.
        """
        if datacenter in holders and datacenter in (self.shared or ()):
            return self  # Repeating a command must not take in a namesake that has appeared since.
        members = holders - self.undecided(holders) if self.shared is None else self.shared
        separate = self.separate - {datacenter}
        if len({*holders, *by_hand} - separate - {datacenter}) == 1:
            members = members | by_hand
        return Choices(frozenset({*members, datacenter}) - separate, separate)

    def separating(self, datacenter: str) -> Choices:
        """Returns the choices after `-separate` in a datacenter. It is no longer shared."""
        shared = None if self.shared is None else self.shared - {datacenter}
        return Choices(shared, self.separate | {datacenter})


def listing(names: Collection[str]) -> str:
    """Returns the first few names for a message."""
    more = f" and {len(names) - NAMES_SHOWN} more" if len(names) > NAMES_SHOWN else ""
    return ", ".join(sorted(names)[:NAMES_SHOWN]) + more


def warning(datacenters: str, *, fails_over: bool) -> str:
    """Describes a name for which these datacenters have made no choice."""
    effect = "can reach another one's instances" if fails_over else "do not fail over"
    return f"is in several datacenters, without a choice in {datacenters}, whose calls {effect}"


def remedy(shared_command: str, separate_command: str) -> str:
    """Returns the advice that settles a name."""
    return (
        f"run {shared_command} for one service with failover,"
        f" or {separate_command} for separate services"
    )
