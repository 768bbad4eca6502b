"""Runs this agent's checks.

Statuses and outputs follow Consul's `agent/checks`. Two things differ (docs/reference/divergence.md): the
first probe of a check runs immediately, and one that fails is probed again after 0.1 s, doubling up to 1 s,
for its first minute of failing, and then at least each minute. A gateway is thus usable when its Envoy
listens, not ten seconds later, and a repaired device does not wait for its daily check.
"""

import asyncio
import logging
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any

from proconsul.agent.checks.probes import CheckSpec, Probes
from proconsul.agent.local_state import LocalStateError
from proconsul.domain.catalog.types import CRITICAL, PASSING, WARNING
from proconsul.runtime.backoff import Backoff
from proconsul.runtime.scheduler import checkpoint, running_scheduler
from proconsul.runtime.scope import TaskScope
from proconsul.util.clock import Rng
from proconsul.util.redact import redact_credentials

log = logging.getLogger("proconsul.checks")

INTERVAL_S_MIN = 1.0
FIRST_RETRY_S = 0.1
FIRST_RETRY_S_MAX = 1.0
QUICK_RETRIES_S = 60.0
LATER_RETRY_S_MAX = 60.0

type Update = Callable[[str, str, str], None]
"""(check id, status, output)."""


class CheckRunner:
    """All running checks of an agent, by id."""

    def __init__(
        self,
        update: Update,
        scope: TaskScope,
        rng: Rng,
        probes: Probes | None = None,
        follow_alias: Callable[[CheckSpec], Coroutine[Any, Any, None]] | None = None,
    ) -> None:
        """`follow_alias` runs a check that shows the health of something else, until it is cancelled."""
        self._update = update
        self._scope = scope
        self._rng = rng
        self._probes = probes or Probes()
        self._follow_alias = follow_alias
        self._specs: dict[str, CheckSpec] = {}
        self._tasks: dict[str, asyncio.Task[None]] = {}
        self._ttl: dict[str, asyncio.TimerHandle] = {}
        self._ttl_output: dict[str, str] = {}

    def spec(self, check_id: str) -> CheckSpec | None:
        """How a check runs; None if nothing runs it."""
        return self._specs.get(check_id)

    def start(self, spec: CheckSpec) -> None:
        """Run a check, in place of any other of its id."""
        self.stop(spec.check_id)
        self._specs[spec.check_id] = spec
        if spec.ttl_s > 0:
            self._arm(spec, spec.ttl_s)
        else:
            run: Callable[[], Coroutine[Any, Any, None]] = _Probing(
                spec, self._probes, self._update, self._rng
            ).run
            if spec.how.is_alias and self._follow_alias is not None:
                run = partial(self._follow_alias, spec)
            self._tasks[spec.check_id] = self._scope.supervise(f"check/{spec.check_id}", run)

    def stop(self, check_id: str) -> None:
        """Stop running a check. Unknown ids are ignored."""
        self._specs.pop(check_id, None)
        self._ttl_output.pop(check_id, None)
        task = self._tasks.pop(check_id, None)
        if task is not None:
            task.cancel()
        timer = self._ttl.pop(check_id, None)
        if timer is not None:
            timer.cancel()

    def stats(self) -> dict[str, str]:
        """For `consul info`."""
        return {"check_monitors": str(len(self._tasks)), "check_ttls": str(len(self._ttl))}

    def heartbeat(self, check_id: str, status: str, output: str) -> None:
        """A TTL check reports. Raises `LocalStateError` if it is not one."""
        spec = self._specs.get(check_id)
        if spec is None or spec.ttl_s <= 0:
            raise LocalStateError(f'CheckID "{check_id}" does not have associated TTL')
        if len(output) > spec.output_max:
            output = (
                f"{output[: spec.output_max]} ... (captured {spec.output_max} of "
                f"{len(output)} bytes)"
            )
        self._ttl_output[check_id] = output
        self._update(check_id, status, output)
        self._arm(spec, spec.ttl_s)

    def expect_report(self, check_id: str, within_s: float) -> None:
        """Shortens the time for the next report of a TTL check. Other IDs are ignored."""
        spec = self._specs.get(check_id)
        if spec is not None and within_s < spec.ttl_s:
            self._arm(spec, within_s)

    def _arm(self, spec: CheckSpec, delay_s: float) -> None:
        timer = self._ttl.pop(spec.check_id, None)
        if timer is not None:
            timer.cancel()
        loop = asyncio.get_running_loop()

        def expire() -> None:
            if self._ttl.get(spec.check_id) is armed:  # no report has come meanwhile
                self._expire(spec)

        armed = self._ttl[spec.check_id] = loop.call_later(
            delay_s, running_scheduler().defer, expire, "checks"
        )

    def _expire(self, spec: CheckSpec) -> None:
        log.warning("Check missed TTL, is now critical: check=%s", spec.check_id)
        last = self._ttl_output.get(spec.check_id, "")
        text = "TTL expired"
        if last:
            text += f" (last output before timeout follows): {last}"
        self._update(spec.check_id, CRITICAL, text)


class _Probing:
    """Runs one check again and again, and reports its results."""

    def __init__(self, spec: CheckSpec, probes: Probes, update: Update, rng: Rng) -> None:
        self._spec = spec
        self._probes = probes
        self._update = update
        self._rng = rng
        # The counters begin at their limits, so that the first result is reported immediately.
        self._successes = spec.how.success_before_passing
        self._failures = spec.how.failures_before_critical
        self._reported = ""

    async def run(self) -> None:
        spec = self._spec
        interval = max(spec.interval_s, INTERVAL_S_MIN)
        later_retry_s = interval if spec.how.script_args else min(interval, LATER_RETRY_S_MAX)
        clock = asyncio.get_running_loop().time
        failing_since: float | None = None
        backoff = Backoff(FIRST_RETRY_S, FIRST_RETRY_S_MAX, jitter=0)
        while True:
            await checkpoint()
            status, output = await self._probes.probe(spec)
            self._report(status, output)
            # Quick retries must not use up `failures_before_critical`, which counts intervals.
            if status != CRITICAL or self._reported != CRITICAL:
                failing_since = None
                backoff.reset()
                await asyncio.sleep(interval)
                continue
            failing_since = clock() if failing_since is None else failing_since
            if clock() - failing_since < QUICK_RETRIES_S and not spec.how.script_args:
                await asyncio.sleep(min(backoff.fail(), interval))
            else:
                await asyncio.sleep(later_retry_s * self._rng.uniform(0.9, 1))

    def _report(self, status: str, output: str) -> None:
        """Report a result, unless `success_before_passing` or `failures_before_...` hold it back."""
        spec = self._spec
        if status in (PASSING, WARNING):
            self._successes = self._successes + 1
            self._failures = 0
            held = self._successes < spec.how.success_before_passing
        else:
            self._successes = 0
            self._failures = self._failures + 1
            warned = spec.how.failures_before_warning or spec.how.failures_before_critical
            held = self._failures < min(warned, spec.how.failures_before_critical)
            if not held and self._failures < spec.how.failures_before_critical:
                status = WARNING
        if held:
            log.debug("Check status held back: check=%s status=%s", spec.check_id, status)
            return
        if status == CRITICAL and self._reported != CRITICAL:
            log.warning(
                "Check is now critical: check=%s output=%s",
                spec.check_id,
                redact_credentials(output[:4096])[:200],
            )
        self._reported = status
        self._update(spec.check_id, status, output)
