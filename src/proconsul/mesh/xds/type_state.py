"""Tracks which resources of one type an Envoy has, and which it wants.

A peer may name a hundred thousand resources that do not exist. Only the methods for single names look at
those. All others take time in proportion to the resources that exist.
"""

from bisect import bisect_right
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import accumulate, islice

from proconsul.mesh.envoy.resources import RENEWAL_PREFIX, XdsResource

WILDCARD = "*"
RESPONSE_BYTES_MAX = 4 << 20
"""The most bytes of resources in one response, because every stream holds a copy. Further resources are sent
after its acknowledgement. A larger resource is sent alone."""
REMOVALS_MAX = 2048
"""The most removals in one response. Further ones are sent after its acknowledgement."""
NAME_COST_BYTES = 150
"""The memory of a name in addition to its text."""


@dataclass(slots=True)
class TypeState:
    """One resource type of a stream."""

    referred: bool
    """Whether these are resources that Envoy drops by itself, with the last reference to them."""
    target: Mapping[str, XdsResource]
    """The resources that exist."""
    has_filters: bool = False
    wildcard: bool = False
    names: set[str] = field(default_factory=set)
    sent: dict[str, str] = field(default_factory=dict)
    """Name -> version, of what Envoy has or was offered."""
    missing: dict[str, None] = field(default_factory=dict)
    """Names that do not exist, although Envoy has them or has asked for them. It has not been told yet."""
    refused: set[str] = field(default_factory=set)
    """Names whose newest version Envoy refused. It still has an older one, or none."""
    unaccepted: set[str] = field(default_factory=set)
    """The names in `sent` of which Envoy has not accepted any version."""
    deferred: dict[str, int] = field(default_factory=dict)
    """The resources that did not fit into the last response, each with its place in the queue."""
    halves: list[tuple[str, ...]] = field(default_factory=list)
    """Parts of refused responses that are still to be repeated."""
    awaited: str = ""
    """The nonce of the response that is in flight; empty if there is none."""
    offered: tuple[tuple[str, ...], tuple[str, ...]] = ((), ())
    """The names of the resources and of the removals in that response."""
    has_responded: bool = False
    """Whether Envoy has had a response. It waits 15 s for the first one, which may be empty."""
    is_complete: bool = False
    """True if nothing is owed. It saves comparing thousands of versions at every request."""
    size: int = 0
    """The bytes of the names and versions that the peer has chosen."""

    def retarget(self, target: Mapping[str, XdsResource]) -> None:
        """Sets the resources that exist from now on."""
        old = self.target
        self.target = target
        self.is_complete = False
        for name in self.missing.keys() & target.keys():
            del self.missing[name]
        for name in old.keys() - target.keys():
            if name in self.sent or name in self.names:
                self._miss(name)

    def _miss(self, name: str) -> None:
        """Notes `name` as missing if it does not exist. Endpoints, secrets and routes are never reported.

        A listener of Envoy 1.40 never starts if it is told that its routes do not exist. Without a response
        it starts after 15 s.
        """
        is_reported = not self.referred or (self.has_filters and name.startswith(RENEWAL_PREFIX))
        if is_reported and name not in self.target:
            self.missing[name] = None

    def owed(self) -> list[XdsResource]:
        """Returns new and changed resources."""
        if self.is_complete:
            return []
        target = self.target
        sent = self.sent
        names = target if self.wildcard else self.names
        owed = [
            new for name, new in target.items() if sent.get(name) != new.version and name in names
        ]
        self.is_complete = not owed
        return owed

    def next_owed(self, *, is_whole: bool) -> list[XdsResource]:
        """Takes the new and changed resources that fit into one response, or all of them if `is_whole`.

        Those that have waited longest come first, so that frequent changes of others cannot hold them up.
        """
        owed = self.owed()
        waiting = self.deferred
        if waiting:
            owed.sort(key=lambda resource: waiting.get(resource.name, len(waiting)))
        sizes = (len(each.name) + len(each.body) for each in owed)
        count = len(owed) if is_whole else _fitting(sizes, RESPONSE_BYTES_MAX)
        self.deferred = {resource.name: place for place, resource in enumerate(owed[count:])}
        return owed[:count]

    def next_half(self) -> list[XdsResource]:
        """Takes the next resources that Envoy may have refused only because of others."""
        target = self.target
        while self.halves:
            names = [name for name in self.halves.pop() if name in self.refused and name in target]
            if names:
                return [target[name] for name in names]
        return []

    def gone(self, is_kept: Callable[[str], bool]) -> list[str]:
        """Returns the next names that Envoy has or has asked for, and that neither exist nor are kept."""
        removable = (name for name in self.missing if not is_kept(name))
        names = list(islice(removable, REMOVALS_MAX))  # the peer has chosen their lengths
        return sorted(names[: _fitting(map(len, names), RESPONSE_BYTES_MAX)])

    def has_more(self) -> bool:
        """Returns True if there is something to send, now or after an acknowledgement."""
        is_awaited = self.wildcard and not self.has_responded
        return bool(is_awaited or self.halves or self.missing or self.owed())

    def resume(self, name: str, version: str) -> None:
        """Notes a resource that Envoy has from an earlier stream."""
        self.sent[name] = version
        self.size += NAME_COST_BYTES + len(name) + len(version)
        self._miss(name)

    def subscribe(self, name: str, *, again: bool) -> None:
        """Adds a name. With `again`, its resource is sent once more, even if it was sent before.

        Envoy subscribes again to the endpoints of a cluster that it builds anew.
        """
        self.is_complete = False
        if name == WILDCARD:
            self.wildcard = True
            return
        if name not in self.names:
            self.names.add(name)
            self.size += NAME_COST_BYTES + len(name)
        self._miss(name)
        if again:
            self.sent.pop(name, None)

    def unsubscribe(self, name: str) -> None:
        """Removes a name. Envoy has dropped its resource, unless it wants all of the type."""
        if name == WILDCARD:
            self.wildcard = False
            return
        if name in self.names:
            self.names.remove(name)
            self.size -= NAME_COST_BYTES + len(name)
        if not self.wildcard:
            self.sent.pop(name, None)
            self.refused.discard(name)
            self.unaccepted.discard(name)
        if name not in self.sent:
            self.missing.pop(name, None)

    def offer(self, nonce: str, resources: Sequence[XdsResource], removed: Sequence[str]) -> None:
        """Notes a response that is being sent."""
        self.awaited = nonce
        self.has_responded = True
        self.offered = tuple(resource.name for resource in resources), tuple(removed)
        self.unaccepted.update(name for name in self.offered[0] if name not in self.sent)
        self.unaccepted.difference_update(removed)
        self.sent.update((resource.name, resource.version) for resource in resources)
        for name in removed:
            self.sent.pop(name, None)
            del self.missing[name]
        self.refused.difference_update(removed)


def _fitting(sizes: Iterable[int], size_max: int) -> int:
    """Returns how many of the first items fit into `size_max`, but at least 1."""
    return max(bisect_right(list(accumulate(sizes)), size_max), 1)
