"""The round-trip times to distant datacenters, from which proxies derive their timeouts (ADR 50).

They are rounded up to a few steps, because Envoy replaces a cluster when its timeout changes.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from proconsul.domain.base import GoStruct

INTERVAL_S = 10.0
"""How often agents ask for the steps."""
NEAR_MS = 150
"""Shorter round trips have the step 0."""
STEPS_MS = (250, 500, 1000, 2000)
HYSTERESIS = 1.2
"""A step is lowered only if this multiple of the round-trip time fits the lower one."""


class RoundTrips(GoStruct, frozen=True):
    """The response to `Internal.RoundTrips`: the step of each datacenter, unless it is 0."""

    steps_ms: dict[str, int] | None = None
    measured_ms: dict[str, int] | None = None
    """The times from which the steps follow. A spoke adds those of its relay to its own (ADR 66)."""


def step_ms(round_trip_ms: float) -> int:
    """Returns the lowest step that covers a round-trip time, or else the highest."""
    if round_trip_ms < NEAR_MS:
        return 0
    return next((step for step in STEPS_MS if round_trip_ms <= step), STEPS_MS[-1])


def next_steps(previous: Mapping[str, int], measured_ms: Mapping[str, float]) -> dict[str, int]:
    """Returns the new step of each measured datacenter, unless it is 0."""
    steps = {}
    for name, time_ms in sorted(measured_ms.items()):
        kept = min(previous.get(name, 0), step_ms(time_ms * HYSTERESIS))
        if step := max(step_ms(time_ms), kept):
            steps[name] = step
    return steps


def slowest_route_ms(steps: Mapping[str, int], destination: str, next_hops: Iterable[str]) -> int:
    """Returns the step for the slowest route to a datacenter.

    A relay's second link is not measured here. It counts like the longer of our own links to its two ends.
    """
    direct = steps.get(destination, 0)
    to_relays = [steps.get(name, 0) for name in next_hops if name != destination]
    return step_ms(max((first + max(first, direct) for first in to_relays), default=direct))
