"""The token buckets behind `limits.rpc_rate` and `limits.request_limits`."""

from proconsul.util.throttle import TokenBucket


class CallAllowance:
    """A rate for all calls, and a reserve of the same size for those that control access.

    Without the reserve, one busy application would keep a revocation from being written or from arriving.
    """

    def __init__(self, rate: float, burst: int) -> None:
        """`rate` is in calls per second, and a negative one is no limit."""
        self.rate = rate
        self.burst = burst
        self._shared = TokenBucket(rate, burst)
        self._reserve = TokenBucket(rate, burst)

    def take(self, now: float, *, controls_access: bool) -> bool:
        """Counts a call at `now`, in monotonic seconds. Returns False if it exceeds the limit."""
        return self._shared.take(now) or (controls_access and self._reserve.take(now))
