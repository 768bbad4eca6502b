"""The system's clock. Implements `util.clock.Clock`."""

import time


class SystemClock:
    """Real time."""

    def monotonic(self) -> float:
        """Returns seconds from an arbitrary start. Never goes back."""
        return time.monotonic()

    def wall(self) -> float:
        """Returns seconds since the Unix epoch."""
        return time.time()
