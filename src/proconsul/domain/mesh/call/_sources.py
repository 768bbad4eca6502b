"""Finds the intention that decides for the name of a caller."""

from collections.abc import Iterable
from copy import replace

from msgspec import UNSET

from proconsul.domain.mesh.intentions.types import (
    DEFAULT_NAMESPACE,
    DENY,
    WILDCARD,
    Intention,
    folded,
)
from proconsul.util.gocase import go_lower


def by_cluster(intentions: Iterable[Intention]) -> dict[str, list[Intention]]:
    """Groups intentions by the peer of their source, in lower case. Our own cluster is "", and always there.

    An intention matches only the callers of its cluster, even one for `*`.
    """
    groups: dict[str, list[Intention]] = {"": []}
    for intention in intentions:
        is_known = intention.source_namespace in {DEFAULT_NAMESPACE, WILDCARD}
        if is_known and not intention.names_partition:
            groups.setdefault(go_lower(intention.source_peer or ""), []).append(intention)
    return groups


class BySource:
    """The intention that decides for each caller of one destination.

    An intention allows only the spelling that it names. Unless it allows everything, it denies all other
    spellings, since a second intention for one of them would be refused as a duplicate.
    """

    __slots__ = ("_restricting", "named")

    def __init__(self, intentions: Iterable[Intention] = ()) -> None:
        """The intentions must be those for one peer or `CallerSite`, and be in the order of precedence."""
        self.named: dict[str, Intention] = {}
        """By the exact name of the source, or `*`. Intentions that decide no call are left out."""
        self._restricting: dict[str, Intention] = {}
        for intention in intentions:
            name = intention.source_name
            other = self._restricting.get(folded(name))
            # Consul's entries may have two spellings for one destination. Each keeps its intention.
            is_outranked = other and (
                other.destination_name != intention.destination_name
                or other.source_datacenter != intention.source_datacenter
            )
            if is_outranked or name in self.named:
                continue
            self.named[name] = intention
            if name == WILDCARD:
                break
            if not intention.allows_everything:
                self._restricting.setdefault(folded(name), intention)

    def deciding(self, name: str) -> Intention | None:
        """Returns None if the default policy decides. Another spelling's intention becomes a plain denial."""
        if own := self.named.get(name):
            return own
        if other := self._restricting.get(folded(name)):
            return replace(other, action=DENY, permissions=UNSET, jwt=UNSET)
        return self.named.get(WILDCARD)
