"""Limits what one branch may ask of one server of another datacenter.

A branch can issue any number of certificates, and shares its gateway's address with other sites. So the
quotas are those of its name. They apply instead of `limits.request_limits`, which it could use up.
"""

from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from enum import Enum

from proconsul.domain.errors import RateExceededError
from proconsul.rpc.table import Method
from proconsul.runtime.clients import counted
from proconsul.util.throttle import TokenBucket


class Quota(Enum):
    """What is counted, its rate per second, and its burst."""

    LOOKUPS = "lookups", 500, 10_000
    READS = "reads", 50, 2000
    WRITES = "writes", 1, 300
    WRITTEN_BYTES = "bytes of writes", 16 << 10, 8 << 20
    READ_BYTES = "bytes of reads", 4 << 20, 256 << 20
    AUDIT_LINES = "audit lines", 0.1, 500

    def __init__(self, unit: str, rate: float, burst: int) -> None:
        self.unit = unit
        self.rate = rate
        self.burst = burst


IN_FLIGHT_MAX = {Quota.LOOKUPS: 2048, Quota.READS: 64, Quota.WRITES: 64}
"""Lookups count separately, so that a branch's applications cannot stop its replication."""


class BranchQuotas:
    """The usage of one branch. `clock` returns seconds."""

    def __init__(self, branch: str, clock: Callable[[], float]) -> None:
        self.branch = branch
        self._clock = clock
        self._buckets = {quota: TokenBucket(quota.rate, quota.burst) for quota in Quota}
        self._in_flight = Counter[Quota]()

    @contextmanager
    def admit(self, method: Method, request_bytes: int) -> Iterator[None]:
        """Counts a call while it runs. Raises `RateExceededError`."""
        kind = Quota.READS if method.is_read else Quota.WRITES
        if method.is_discovery:
            kind = Quota.LOOKUPS
        if self._in_flight[kind] >= IN_FLIGHT_MAX[kind]:
            raise self._exceeded(f"{IN_FLIGHT_MAX[kind]} concurrent {kind.unit}")
        self._take(kind, 1)
        self._take(Quota.READ_BYTES if method.is_read else Quota.WRITTEN_BYTES, request_bytes)
        with counted(self._in_flight, kind):
            yield

    def count_response(self, size: int) -> None:
        """Counts the bytes of a response. It is sent even beyond the quota, and later reads pay for it."""
        self._buckets[Quota.READ_BYTES].overdraw(self._clock(), size)

    def take_audit_line(self) -> bool:
        """Counts the audit line of a read or of a refusal. Returns False if it must be left out."""
        return self._buckets[Quota.AUDIT_LINES].take(self._clock())

    def _take(self, quota: Quota, count: int) -> None:
        if not self._buckets[quota].take(self._clock(), count):
            raise self._exceeded(f"{quota.unit} ({quota.rate} per second)")

    def _exceeded(self, limit: str) -> RateExceededError:
        return RateExceededError(
            f"the branch {self.branch} has used up its quota of {limit} in another datacenter,"
            " try again later"
        )
