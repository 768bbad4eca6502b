"""Joins a gossip pool, and tries again until it succeeds.

The configured entries are addresses, host names (with one or several records) and `provider=...` strings.
A `Resolver` turns them into addresses (`cluster.discovery`).
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from typing import Protocol

from proconsul.runtime.backoff import Backoff
from proconsul.util.errors import ProconsulError

log = logging.getLogger("proconsul.agent")

FIRST_RETRY_S = 0.5
GATEWAY_PORT_DEFAULT = 8443
"""The port of an entry in `primary_gateways` that names none."""

type JoinFunction = Callable[[Sequence[str]], Awaitable[int]]


class RetryJoinError(ProconsulError):
    """The join failed more than `retry_max` times, so the agent exits."""


class Resolver(Protocol):
    """Turns configured entries into addresses."""

    async def join_addresses(self, entries: Sequence[str]) -> list[str]:
        """Returns entries for a pool's `join`. Replaces `provider=` strings and keeps the others."""
        ...

    async def gateway_addresses(self, entries: Sequence[str]) -> list[tuple[str, int]]:
        """Returns every address behind the entries. Entries that fail are logged and left out."""
        ...


async def retry_join(
    cluster: str,
    entries: Sequence[str],
    join: JoinFunction,
    resolver: Resolver,
    *,
    interval_s: float,
    attempts_max: int = 0,
    on_retry: Callable[[], None] = lambda: None,
) -> None:
    """Joins `entries` and tries again until it succeeds, at least every `interval_s`.

    When a whole datacenter starts, servers may start seconds after the agents that look for them. Without
    `attempts_max`, the first attempts are therefore faster: their delay doubles from 0.5 s. Raises
    `RetryJoinError` after `attempts_max` attempts (0: never). `on_retry()` is called before each delay.
    """
    if not entries:
        return
    log.info("Joining cluster...: cluster=%s", cluster)
    backoff = Backoff(interval_s if attempts_max else FIRST_RETRY_S, interval_s, jitter=0)
    while True:
        try:
            found = await resolver.join_addresses(entries)
            if not found:
                raise RetryJoinError("No servers to join")
            count = await join(found)
        except (ProconsulError, TimeoutError) as error:
            delay = backoff.fail()
            if attempts_max and backoff.failures > attempts_max:
                raise RetryJoinError(
                    f"agent: max join {cluster} retry exhausted, exiting"
                ) from error
            log.warning(
                "Join cluster failed, will retry: cluster=%s retry_interval=%gs error=%s",
                cluster,
                delay,
                error,
            )
            on_retry()
            await asyncio.sleep(delay)
        else:
            log.info(
                "Join cluster completed. Synced with initial agents: cluster=%s num_agents=%d",
                cluster,
                count,
            )
            return
