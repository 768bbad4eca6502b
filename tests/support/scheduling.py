"""Makes the scheduler of the running loop independent of the machine's speed."""

import itertools
import math
from collections.abc import Callable

from proconsul.runtime.scheduler import running_scheduler


def use_clock(clock: Callable[[], float]) -> None:
    """Replaces the scheduler's clock. With `float`, time stands still, so that nothing is queued."""
    running_scheduler().clock = clock
    running_scheduler().spend(math.inf)  # the current slice was measured on the old clock


def one_step_at_a_time() -> None:
    """Lets every step use up a whole slice."""
    use_clock(itertools.count().__next__)
