"""What a server tells gateways and spokes about its links to other datacenters (docs/design/tunnels.md).

A relay that reaches the other relays takes its own detours. Otherwise it reports the datacenters that it does
not reach. Failing its checks instead would also take the only surviving relay out of use.

If some relays have lost a destination and another has not, a spoke gives that destination a route of its own,
with those relays last. That needs running agents at the spoke and at those relays. A site that is merely
switched off changes nothing at other spokes. A lying relay can only move calls away from itself, or keep
them.
"""

from collections.abc import Collection, Mapping

from proconsul.domain.options import QueryMeta


class LinkReport(QueryMeta, frozen=True):
    """The response to `Internal.Links`. `index` is a checksum, so that any server can continue a query."""

    suspected: tuple[str, ...] = ()
    """The datacenters whose routes our gateways should check now, and often."""
    unreachable: tuple[str, ...] = ()
    """At a relay: the datacenters that it does not reach, but that another relay may reach."""
    avoided: dict[str, tuple[str, ...]] | None = None
    """The relays that our gateways should try last, by destination."""


def avoided_relays(unreachable: Mapping[str, Collection[str]]) -> dict[str, tuple[str, ...]]:
    """Returns the relays that have lost a destination, unless all have.

    `unreachable` has the report of each relay that responds to us.
    """
    avoided = {}
    for name in sorted({name for names in unreachable.values() for name in names}):
        relays = tuple(relay for relay, names in unreachable.items() if name in names)
        if len(relays) < len(unreachable):
            avoided[name] = relays
    return avoided
