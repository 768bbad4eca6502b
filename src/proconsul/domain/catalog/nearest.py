"""The ranking of the other datacenters by round-trip time, which `service-failover` entries follow.

The leader measures it (`mesh.config_entries.ranking`). `discovery_chain.nearest` applies it to services.
"""

from collections.abc import Container, Mapping, Sequence

from proconsul.domain.base import GoStruct
from proconsul.domain.system_metadata import Record

WINDOW = 8
"""The round-trip time is the minimum of this many samples, because queues and handshakes only add to it."""
STREAK = 2
"""This many samples in a row make a datacenter unreachable, or reachable again."""

# Round-trip times count as equal unless they differ by this share plus this time (hysteresis).
MARGIN = 0.1
MARGIN_MS = 5


class Neighbor(GoStruct, frozen=True, gc=False):
    """Another datacenter, as seen from this one."""

    datacenter: str = ""
    round_trip_ms: int = 0
    reachable: bool = True
    gateway_mode: str = ""
    """The mesh gateway mode for calls to it, unless one is configured."""


RANKING = Record("nearest-datacenters", list[Neighbor])
"""The nearest comes first. It exists only while a `service-failover` entry needs it."""


def rank(
    previous: Sequence[Neighbor],
    samples_ms: Mapping[str, Sequence[int | None]],
    here: str,
    behind_gateways: Container[str],
) -> list[Neighbor]:
    """Returns the new ranking, which equals `previous` unless something has clearly changed.

    `samples_ms` has the last probes of each known datacenter, with None for one without a response. A
    datacenter is ranked from its first response on.
    """
    known = {neighbor.datacenter: neighbor for neighbor in previous}
    mode = "local" if here in behind_gateways else "remote"
    ranking: list[tuple[int, Neighbor]] = []
    for name in dict.fromkeys([*known, *sorted(samples_ms)]):
        samples = samples_ms.get(name, ())
        answered = [sample for sample in samples if sample is not None]
        if not samples or not (answered or name in known):
            continue
        old = known.get(name) or Neighbor(name, min(answered))
        # Too few samples, such as those of a new leader, cannot show that a datacenter is farther now.
        measured = min(answered if len(answered) > WINDOW // 2 else [*answered, old.round_trip_ms])
        has_moved = _is_nearer(*sorted((measured, old.round_trip_ms)))
        has_flipped = [sample is None for sample in samples[-STREAK:]] == [old.reachable] * STREAK
        neighbor = Neighbor(
            name,
            measured if has_moved else old.round_trip_ms,
            old.reachable != has_flipped,
            mode if name in behind_gateways else "",
        )
        farther = (at for at, (other, _) in enumerate(ranking) if _is_nearer(measured, other))
        ranking.insert(next(farther, len(ranking)), (measured, neighbor))
    return [neighbor for _, neighbor in ranking]


def _is_nearer(round_trip_ms: int, other_ms: int) -> bool:
    return round_trip_ms * (1 + MARGIN) + MARGIN_MS < other_ms
