"""The round-trip times to distant datacenters, from which proxies derive their timeouts.

They are rounded up to a few steps, because Envoy replaces a cluster when its timeout changes. A busy
machine or a full link also delays responses, so a step follows only a change that lasts.

Each server estimates the round trips from its WAN coordinates, which cost no traffic. A forged coordinate can
only select another step.

A step changes only if all measurements of half an hour agree. Without that delay, thirty sites on two cores
never recovered from replacing their clusters. A rise that endangers calls counts sooner.

See docs/design/calls.md.
"""

from collections.abc import Iterable, Mapping

from proconsul.domain.base import GoStruct

INTERVAL_S = 10.0
"""How often agents ask for the steps."""
NEAR_MS = 150
"""Shorter round trips have the step 0."""
STEPS_MS = (250, 500, 1000, 2000)
HYSTERESIS = 1.2
"""A step is lowered only if this multiple of the round-trip time fits the lower one."""
HOLD_S = 1800.0
"""For this long, all measurements must be on the other side of a step before it changes."""
FAR_MS = 500
FAR_HOLD_S = 90.0
"""The same for a rise above `FAR_MS`, where the timeouts of the step 0 leave little margin."""
TOO_FAR_MS = 800
FIRST_HOLD_S = 10.0
"""The same for a rise above `TOO_FAR_MS`, where calls may fail, in a datacenter's first `FAR_HOLD_S`."""


class RoundTrips(GoStruct, frozen=True):
    """The response to `Internal.RoundTrips`: the step of each datacenter, unless it is 0."""

    steps_ms: dict[str, int] | None = None
    measured_ms: dict[str, int] | None = None
    """The times from which the steps follow. A spoke adds those of its relay to its own."""


def step_ms(round_trip_ms: float) -> int:
    """Returns the lowest step that covers a round-trip time, or else the highest."""
    if round_trip_ms < NEAR_MS:
        return 0
    return next((step for step in STEPS_MS if round_trip_ms <= step), STEPS_MS[-1])


class StepFilter:
    """Turns measurements into steps. Each step of each datacenter is debounced separately."""

    def __init__(self) -> None:
        self._steps: dict[str, int] = {}
        self._first_at: dict[str, float] = {}
        self._crossed_at: dict[tuple[str, int, bool], float] = {}
        """By datacenter, step and whether that is reached: since when all measurements have disagreed."""

    def update(self, measured_ms: Mapping[str, float], now: float) -> dict[str, int]:
        """Returns the step of each measured datacenter, unless it is 0. `now` is in monotonic seconds."""
        earlier = self._crossed_at
        self._crossed_at = {}
        self._first_at = {name: self._first_at.get(name, now) for name in measured_ms}
        steps = {}
        for name, time_ms in sorted(measured_ms.items()):
            present = self._steps.get(name, 0)
            wanted = max(step_ms(time_ms), min(present, step_ms(time_ms * HYSTERESIS)))
            is_new = now < self._first_at[name] + FAR_HOLD_S
            far_hold_s = FIRST_HOLD_S if is_new and time_ms > TOO_FAR_MS else FAR_HOLD_S
            for step in STEPS_MS:
                is_reached = step <= present
                if is_reached != (step <= wanted):
                    since = earlier.get((name, step, is_reached), now)
                    if now - since >= (HOLD_S if is_reached or step <= FAR_MS else far_hold_s):
                        is_reached = not is_reached
                    else:
                        self._crossed_at[name, step, is_reached] = since
                if is_reached:
                    steps[name] = step
        self._steps = steps
        return steps


def slowest_route_ms(steps: Mapping[str, int], destination: str, next_hops: Iterable[str]) -> int:
    """Returns the step for the slowest route to a datacenter.

    A relay's second link is not measured here. It counts like the longer of our own links to its two ends.
    """
    direct = steps.get(destination, 0)
    to_relays = [steps.get(name, 0) for name in next_hops if name != destination]
    return step_ms(max((first + max(first, direct) for first in to_relays), default=direct))
