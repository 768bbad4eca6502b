"""What `hooks` does for one proxy, for all members of the shared Envoy at the same time.

Each instance has a client with its own token, so these run as root.
"""

import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from proconsul.client import ApiError, models
from proconsul.domain.catalog.types import CRITICAL, STOPPING_PREFIX
from proconsul.host.drain import hooks, waiting
from proconsul.host.drain.envoy import Envoy
from proconsul.host.drain.instance import ProxiedInstance
from proconsul.host.progress import Progress
from proconsul.util.command_errors import CommandError, error_prefix

CONCURRENCY = 16


def before_stop(
    instances: Sequence[ProxiedInstance], envoy: Envoy, timeout_s: float, report: Progress
) -> None:
    """Returns when the Envoy can stop. Raises `CommandError` if that cuts calls that could go elsewhere."""
    deadline = time.monotonic() + timeout_s
    with ThreadPoolExecutor(CONCURRENCY) as pool:
        outcomes = list(pool.map(partial(_hand_over, timeout_s, deadline), instances))
    moved = {row.proxy.id for row, is_moved in zip(instances, outcomes, strict=True) if is_moved}
    report(f"==> The calls of {len(moved)} of {len(instances)} services move to other instances")
    if moved:
        envoy.set_draining(True)
        with error_prefix(f"They are not drained after {timeout_s:g} s"):
            waiting.wait_until_idle(partial(envoy.load, moved), deadline)
    waiting.wait_while(lambda: envoy.load().calls, min(deadline, time.monotonic() + hooks.GAP_S))


def _hand_over(timeout_s: float, deadline: float, instance: ProxiedInstance) -> bool:
    """Returns True if callers now avoid the instance. A refused token must not affect the others."""
    try:
        is_replaceable = time.monotonic() < deadline and instance.has_replacement()
        return is_replaceable and hooks.announce_stop(instance, timeout_s)
    except ApiError:
        return False


def after_start(instances: Sequence[ProxiedInstance], timeout_s: float) -> None:
    """Returns when the catalog shows that the proxies listen. Raises `CommandError`.

    It does not wait for the devices themselves, nor for an instance whose token is refused.
    """
    deadline = time.monotonic() + timeout_s
    pending = {row.proxy.id: row for row in instances if _has_valid_token(row)}
    while pending:
        # The token of any service may read the checks of all.
        reader = next(iter(pending.values()))
        own = reader.client.agent.checks()
        listed = reader.client.health.node(reader.node())
        checks: list[models.AgentCheck | models.HealthCheck] = [*own.values(), *listed]
        failing = {
            check.service_id
            for check in checks
            if check.status == CRITICAL
            and (check.type == "tcp" or check.check_id.startswith(STOPPING_PREFIX))
        }
        for proxy_id, instance in list(pending.items()):
            if not instance.listens():
                continue
            if STOPPING_PREFIX + proxy_id in own:
                instance.client.agent.deregister_check(STOPPING_PREFIX + proxy_id)
            if proxy_id not in failing:
                del pending[proxy_id]
        if pending and time.monotonic() >= deadline:
            raise CommandError(f"These proxies take no calls yet: {', '.join(sorted(pending))}")
        time.sleep(waiting.POLL_S if pending else 0)


def _has_valid_token(instance: ProxiedInstance) -> bool:
    try:
        instance.client.using(stale=True).acl.own_token()
    except ApiError as error:
        return error.status != 403
    return True
