"""Wakes the tasks that wait for a change. Unlike `asyncio.Event`, a `Signal` does not stay set."""

import asyncio

from proconsul.runtime.time_limit import wait_for_event


class Signal:
    """Wakes all present waiters, because it now makes sense to try again."""

    def __init__(self) -> None:
        self._event: asyncio.Event | None = None
        """None if nobody has waited since the last `fire`."""

    def fire(self) -> None:
        """Wakes the present waiters. Later waiters need another `fire`."""
        if self._event is not None:
            self._event.set()
            self._event = None

    async def wait(self, timeout_s: float | None) -> bool:
        """Returns True at the next `fire`, or False after `timeout_s`."""
        self._event = self._event or asyncio.Event()
        return await wait_for_event(self._event, timeout_s)
