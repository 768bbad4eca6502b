"""Decides when a drain is complete. Deadlines are on the monotonic clock.

No server knows which callers have heard of a change. So the evidence comes from the proxy itself.
"""

import time
from collections.abc import Callable

from proconsul.client import ApiError
from proconsul.host.drain.envoy import Load
from proconsul.host.drain.instance import ProxiedInstance
from proconsul.util.command_errors import CommandError

TIMEOUT_S = 30.0
POLL_S = 0.25
QUIET_S = 3.0
"""The time for a change of the catalog to reach all callers. Each new call starts it again."""
POOLED_S = 7.0
"""The same while HTTP connections are open. After a change, our proxies renew theirs within this time."""
CHECK_S = 12.0
"""The usual checks have run again within this time."""
SERVERS_S = 12.0
"""Our servers leave a gateway within this time. Those of Consul stay, and reconnect when it stops."""


def wait_until_idle(read_load: Callable[[], Load], deadline: float) -> Load:
    """Returns the last load once no call is in flight or arriving. Raises `CommandError` at the deadline."""
    load = read_load()
    began = last_call = time.monotonic()
    while True:
        time.sleep(POLL_S)
        now = time.monotonic()
        before = load
        load = read_load()
        if load.begun != before.begun:
            last_call = time.monotonic()
        is_idle = not load.calls and now - last_call >= QUIET_S
        has_pools = load.pooled and now - last_call < POOLED_S
        has_servers = load.of_servers and now - began < SERVERS_S
        if is_idle and (now >= deadline or not (has_pools or has_servers)):
            return load
        if now >= deadline:
            raise CommandError(_describe(load, last_call > max(began, now - QUIET_S)))


def _describe(load: Load, has_new_calls: bool) -> str:
    if has_new_calls:
        return (
            "new calls still arrive. Their callers have no other instance, are cut off from their"
            " servers, or do not follow the catalog"
        )
    if load.calls:
        return (
            f"calls are still open ({load.calls}), such as slow requests, streams or TCP connections."
            " They end if you stop it"
        )
    return f"it takes {QUIET_S:g} s to see that no more calls arrive"


def wait_while(condition: Callable[[], object], deadline: float) -> None:
    """Returns as soon as the condition is false, or at the deadline."""
    while condition() and time.monotonic() < deadline:
        time.sleep(POLL_S)


def wait_for_fresh_checks(instance: ProxiedInstance, deadline: float) -> None:
    """Waits for a process that has just restarted, since its check may still show the earlier result."""
    listening_by = min(deadline, time.monotonic() + CHECK_S)
    wait_while(lambda: not (instance.listens() and instance.application_listens()), listening_by)
    # An application may listen before it is ready. A check that fails in this time takes over.
    checked_by = time.monotonic() + min(instance.passing_interval_s() + 1, CHECK_S)
    wait_while(instance.passing_interval_s, min(deadline, checked_by))


def wait_for_catalog(
    instance: ProxiedInstance, node: str, deadline: float, *, is_healthy: bool
) -> None:
    """Returns when the leader lists the proxy in this state. Raises `ApiError` at the deadline."""
    while True:
        try:
            failures = instance.listed_failures(node)
        except ApiError as error:
            problem = f"the servers do not respond, so callers do not know of the change: {error}"
        else:
            if (failures == []) == is_healthy:
                return
            problem = (
                f"these checks are critical: {', '.join(failures)}"
                if failures
                else "the catalog does not have the change. See the agent's log"
            )
        if time.monotonic() >= deadline:
            raise ApiError(problem)
        time.sleep(POLL_S)
