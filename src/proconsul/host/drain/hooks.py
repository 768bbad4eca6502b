"""What a service manager does before it stops a proxy, and after it has started one.

A stop has its own critical check, so that a start never ends an operator's maintenance. The agent removes
that check when its TTL has passed, in case the start cannot.

The check's ID is `_stopping:` with the proxy's ID, and other services cannot register it. The hooks run as
Envoy's user, with its token. Their failure does not fail the unit, or systemd would kill a working Envoy
because the servers are down.
"""

import os
import time
from contextlib import suppress

from proconsul.client import AgentAbsentError, ApiError, Client
from proconsul.domain.catalog.types import CRITICAL, SIDECAR_SUFFIX, STOPPING_PREFIX
from proconsul.domain.mesh.local_listeners import is_outbound_only
from proconsul.host.drain import waiting
from proconsul.host.drain.envoy import Envoy
from proconsul.host.drain.instance import ProxiedInstance, UnknownInstanceError
from proconsul.host.progress import Progress
from proconsul.util.command_errors import CommandError, error_prefix

GAP_S = 5.0
"""The last instance keeps serving for at most this long, until no call is in flight."""
HANDOVER_S = 15.0
"""The check outlasts the drain by this time, in which the proxy's own check notices the stop."""
APPLICATION_S = 5.0
"""How long a start waits for the application, which may be ordered after its sidecar."""


def before_stop(
    client: Client, name: str, *, admin_address: str, timeout_s: float, report: Progress
) -> None:
    """Returns when the proxy can stop. Raises `CommandError` if that will cut calls."""
    deadline = time.monotonic() + timeout_s
    envoy = Envoy(admin_address)
    has_replacement = False
    try:
        instance = _find_by_id(client, name)
        envoy.require_proxy(instance.proxy.id)
        if is_outbound_only(instance.proxy.meta):
            report(f"==> {name} accepts no calls, so there is nothing to drain")
            return
        has_replacement = instance.has_replacement()
        if not (has_replacement and announce_stop(instance, timeout_s)):
            report(f"==> No other instance is healthy, so {name} takes calls until it stops")
            waiting.wait_while(lambda: envoy.load().calls, min(deadline, time.monotonic() + GAP_S))
            return
    except UnknownInstanceError:
        envoy.require_proxy(name, name + SIDECAR_SUFFIX)
        report(f"==> {name} is no longer registered")
        refuse_calls(envoy, min(deadline, time.monotonic() + GAP_S))
        return
    except ApiError as error:
        envoy.require_proxy(name, name + SIDECAR_SUFFIX)
        report(
            f"==> Callers cannot be informed, so {name} refuses new connections instead: {error}"
        )
        # The wait is an outage if this is the only instance.
        refuse_calls(envoy, time.monotonic() + (timeout_s if has_replacement else timeout_s / 2))
        return
    envoy.set_draining(True)
    with error_prefix(f"{name} is not drained after {timeout_s:g} s"):
        waiting.wait_until_idle(envoy.load, deadline)
    report(f"==> {name} has no calls")


def _find_by_id(client: Client, service_id: str) -> ProxiedInstance:
    """After a removal, the ID may still be the name of another instance."""
    instance = ProxiedInstance.find(client, service_id)
    if service_id not in instance.ids:
        raise UnknownInstanceError(f"No instance has the ID {service_id}")
    return instance


def refuse_calls(envoy: Envoy, deadline: float) -> None:
    """Callers try another instance when a connection is refused."""
    envoy.set_draining(True)
    envoy.stop_accepting()
    waiting.wait_while(lambda: (load := envoy.load()).calls or load.pooled, deadline)


def announce_stop(instance: ProxiedInstance, timeout_s: float) -> bool:
    """Takes the proxy out of use, for somewhat longer than a drain of this length. Raises `ApiError`.

    Undoes that and returns False if the other instances have stopped concurrently.
    """
    check_id = STOPPING_PREFIX + instance.proxy.id
    instance.client.agent.register_check(
        check_id=check_id,
        name="Proxy is stopping",
        service_id=instance.proxy.id,
        status=CRITICAL,
        ttl=f"{timeout_s + HANDOVER_S:.0f}s",
    )
    deadline = time.monotonic() + timeout_s / 3
    waiting.wait_for_catalog(instance, instance.node(), deadline, is_healthy=False)
    if not (has_replacement := instance.has_replacement()):
        instance.client.agent.deregister_check(check_id)
    return has_replacement


def after_start(client: Client, name: str, timeout_s: float, report: Progress) -> None:
    """Returns when callers can choose the proxy, or if it is in maintenance. Raises `CommandError`."""
    deadline = time.monotonic() + timeout_s
    with error_prefix(f"{name} takes no calls yet"):
        instance = _wait_until_listening(client, name, deadline)
        checks = instance.checks()
        if (check_id := STOPPING_PREFIX + instance.proxy.id) in checks:
            client.agent.deregister_check(check_id)
        if any(check.type == "maintenance" for check in checks.values()):
            report(f"==> {name} stays drained or in maintenance: see `proconsul status`")
            return
        others = (check for check in checks.values() if check.service_id != instance.proxy.id)
        if any(check.status == CRITICAL for check in others):
            deadline = min(deadline, time.monotonic() + APPLICATION_S)
        waiting.wait_for_catalog(instance, instance.node(), deadline, is_healthy=True)
    report(f"==> {name} takes calls")


def _wait_until_listening(client: Client, name: str, deadline: float) -> ProxiedInstance:
    """Gives up early if the agent is stopped, or if the process that systemd names has ended."""
    problem = "no proxy for this ID listens"
    while time.monotonic() < deadline and os.path.exists(f"/proc/{os.environ.get('MAINPID', '')}"):
        try:
            with suppress(UnknownInstanceError):  # a gateway registers itself
                if (instance := _find_by_id(client, name)).listens():
                    return instance
        except AgentAbsentError:
            raise
        except ApiError as error:
            problem = str(error)
        time.sleep(waiting.POLL_S)
    raise CommandError(problem)
