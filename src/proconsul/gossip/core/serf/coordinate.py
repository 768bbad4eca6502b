"""Network coordinates (Vivaldi with height, adjustment and gravity), as in Serf's `coordinate`.

[1] Dabek et al., "Vivaldi: A decentralized network coordinate system", SIGCOMM 2004.
[2] Ledlie et al., "Network Coordinates in the Wild", NSDI 2007 (latency filter, gravity).
[3] Lee et al., "On suitability of Euclidean embedding for host-based network coordinate systems",
    ToN 2010 (adjustment term).
"""

import math
import operator
from collections import deque
from collections.abc import Sequence
from typing import Final

import msgspec

from proconsul.util.clock import Rng

DIMENSIONS: Final = 8
ERROR_MAX: Final = 1.5
CE: Final = 0.25
"""The largest share of the error estimate that one observation can replace [1]."""
CC: Final = 0.25
"""The largest share of the way to the observed distance that one observation moves a node [1]."""
ADJUSTMENT_WINDOW: Final = 20
HEIGHT_MIN_S: Final = 10.0e-6
LATENCY_FILTER_SIZE: Final = 3
GRAVITY_RHO: Final = 150.0
RTT_S_MAX: Final = 10.0
_ZERO: Final = 1.0e-6


class VivaldiCoordinate(msgspec.Struct, frozen=True):
    """A position. All parts are in seconds, except `error`, which has no unit."""

    vec: tuple[float, ...] = (0.0,) * DIMENSIONS
    error: float = ERROR_MAX
    adjustment: float = 0.0
    height: float = HEIGHT_MIN_S

    @property
    def valid(self) -> bool:
        """True if all parts are finite."""
        parts = (*self.vec, self.error, self.adjustment, self.height)
        return all(map(math.isfinite, parts))

    def distance_to(self, other: VivaldiCoordinate) -> float:
        """Returns the estimated round-trip time in seconds. Both must have the same number of dimensions."""
        raw = self.raw_distance_to(other)
        adjusted = raw + self.adjustment + other.adjustment
        return adjusted if adjusted > 0.0 else raw

    def raw_distance_to(self, other: VivaldiCoordinate) -> float:
        """Returns the distance without the adjustment terms."""
        return math.dist(self.vec, other.vec) + self.height + other.height


ORIGIN: Final = VivaldiCoordinate()


class CoordinateError(ValueError):
    """The observation is useless: wrong dimensions, a number that is not finite, or an absurd time."""


class CoordinateClient:
    """Updates this node's coordinate from observed round-trip times."""

    def __init__(self, rng: Rng) -> None:
        self._rng = rng
        self.coordinate = ORIGIN
        self.resets = 0
        self._adjustments: deque[float] = deque([0.0] * ADJUSTMENT_WINDOW, maxlen=ADJUSTMENT_WINDOW)
        self._latencies: dict[str, deque[float]] = {}

    def forget(self, node: str) -> None:
        """Forgets the latencies of a node that is gone."""
        self._latencies.pop(node, None)

    def update(self, node: str, other: VivaldiCoordinate, rtt_s: float) -> VivaldiCoordinate:
        """Moves this node after a ping of `node`, which is at `other`. Raises `CoordinateError`."""
        if len(other.vec) != DIMENSIONS:
            raise CoordinateError("dimensions aren't compatible")
        if not other.valid:
            raise CoordinateError("coordinate is invalid")
        if not 0 <= rtt_s <= RTT_S_MAX:
            raise CoordinateError(f"round trip time of {rtt_s} s is not within 0 and {RTT_S_MAX} s")
        rtt_s = self._median(node, rtt_s)
        try:
            moved = self._gravity(self._adjust(self._vivaldi(other, rtt_s), other, rtt_s))
        except OverflowError:  # the numbers are finite, but too large
            moved = VivaldiCoordinate(error=math.inf)
        if not moved.valid:
            self.resets += 1
            moved = ORIGIN
        self.coordinate = moved
        return moved

    def _median(self, node: str, rtt_s: float) -> float:
        samples = self._latencies.setdefault(node, deque(maxlen=LATENCY_FILTER_SIZE))
        samples.append(rtt_s)
        return sorted(samples)[len(samples) // 2]

    def _vivaldi(self, other: VivaldiCoordinate, rtt_s: float) -> VivaldiCoordinate:
        own = self.coordinate
        distance = own.distance_to(other)
        rtt_s = max(rtt_s, _ZERO)
        relative_error = abs(distance - rtt_s) / rtt_s
        weight = own.error / max(own.error + other.error, _ZERO)
        error = CE * weight * relative_error + own.error * (1.0 - CE * weight)
        own = VivaldiCoordinate(own.vec, min(error, ERROR_MAX), own.adjustment, own.height)
        return self._push(own, CC * weight * (rtt_s - distance), other)

    def _adjust(
        self, own: VivaldiCoordinate, other: VivaldiCoordinate, rtt_s: float
    ) -> VivaldiCoordinate:
        self._adjustments.append(rtt_s - own.raw_distance_to(other))
        adjustment = sum(self._adjustments) / (2.0 * ADJUSTMENT_WINDOW)
        return VivaldiCoordinate(own.vec, own.error, adjustment, own.height)

    def _gravity(self, own: VivaldiCoordinate) -> VivaldiCoordinate:
        force = -((ORIGIN.distance_to(own) / GRAVITY_RHO) ** 2)
        return self._push(own, force, ORIGIN)

    def _push(
        self, own: VivaldiCoordinate, force: float, source: VivaldiCoordinate
    ) -> VivaldiCoordinate:
        """Returns `own`, pushed away from `source` by `force` seconds."""
        unit, magnitude = self._unit_vector(own.vec, source.vec)
        vec = tuple(part + direction * force for part, direction in zip(own.vec, unit, strict=True))
        height = own.height
        if magnitude > _ZERO:
            height = max((height + source.height) * force / magnitude + height, HEIGHT_MIN_S)
        return VivaldiCoordinate(vec, own.error, own.adjustment, height)

    def _unit_vector(
        self, to: Sequence[float], source: Sequence[float]
    ) -> tuple[list[float], float]:
        """Returns the direction and the distance; a random direction and 0 for two equal points."""
        difference = list(map(operator.sub, to, source, strict=False))
        if (magnitude := math.hypot(*difference)) > _ZERO:
            return [part / magnitude for part in difference], magnitude
        difference = [self._rng.random() - 0.5 for _ in to]
        if (length := math.hypot(*difference)) > _ZERO:
            return [part / length for part in difference], 0.0
        return [1.0] + [0.0] * (len(to) - 1), 0.0
