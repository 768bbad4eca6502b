"""Predicts which datacenters would reach each other on another route, or not at all. There is no I/O here."""

from collections.abc import Iterator
from itertools import pairwise

from msgspec import field

from proconsul.diagnostics.calls.site_facts import Inventory
from proconsul.diagnostics.calls.situation import Situation
from proconsul.domain.base import ReportRecord


class LinkRoute(ReportRecord, frozen=True):
    via: str
    """The relay, or "" for the direct link."""
    round_trip_ms: float | None = field(name="RoundTripMS")
    """Measured for the route in use. For another one, it is the sum of its two links."""


class ChangedLink(ReportRecord, frozen=True):
    """`after` is None if no route remains."""

    source: str = field(name="From")
    to: str
    before: LinkRoute
    after: LinkRoute | None


def changed_links(inventory: Inventory, now: Situation, then: Situation) -> Iterator[ChangedLink]:
    """Yields the changes between remaining datacenters that follow from a lost link, relay or gateway."""

    def route(source: str, hop: str, to: str) -> LinkRoute:
        times = [_measured_ms(inventory, source, hop, to)]
        if times == [None] and hop != to:
            times = [_measured_ms(inventory, a, b, b) for a, b in pairwise((source, hop, to))]
        total = None if None in times else round(sum(filter(None, times)), 3)
        return LinkRoute("" if hop == to else hop, total)

    remaining = sorted(inventory.datacenters.keys() - then.loss.datacenters)
    for source in (facts.name for facts in inventory.reachable if facts.name in remaining):
        inventory.check_budget()
        for to in remaining:
            before = now.link(source, to)
            after = then.link(source, to)
            if source != to and before and before != after:
                later = route(source, after, to) if after else None
                yield ChangedLink(source, to, route(source, before, to), later)


def _measured_ms(inventory: Inventory, source: str, hop: str, to: str) -> float | None:
    facts = inventory.datacenters.get(source)
    used, time_ms = facts.used_hops.get(to, ("", None)) if facts else ("", None)
    return time_ms if used == hop else None
