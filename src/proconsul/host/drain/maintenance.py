"""An operator's drain: puts an instance into maintenance, and waits for the effect on its calls.

Envoy's `/healthcheck/fail` moves the callers that keep their connections. It can be undone, cuts no request,
and ignores Envoy's drain time.

A drain does not notice a caller that is cut off from its servers and pauses for over 3 s. Two instances that
are drained at the same moment are both out of use for an instant, until the commands look again and give up.
"""

import re
import time
from contextlib import suppress

from proconsul.domain.catalog.types import API_GATEWAY, CRITICAL, INGRESS_GATEWAY
from proconsul.domain.federation.remedies import command_word
from proconsul.domain.mesh.local_listeners import is_outbound_only
from proconsul.host.drain import waiting
from proconsul.host.drain.envoy import Envoy, EnvoyError
from proconsul.host.drain.instance import ProxiedInstance
from proconsul.host.progress import Progress
from proconsul.util.command_errors import CommandError, error_prefix

USUAL_ADMIN = "localhost:19000"
_REASON = "Drained by `proconsul services drain`"


def drain(
    instance: ProxiedInstance, address: str, *, timeout_s: float, is_forced: bool, report: Progress
) -> None:
    """Returns once the instance has no calls. `address` is that of Envoy's admin interface, or "".

    Raises `CommandError` after the timeout, and for the only healthy instance unless `is_forced`.
    """
    name = instance.id
    deadline = time.monotonic() + timeout_s
    envoy = _running_envoy(instance, address or USUAL_ADMIN)
    with error_prefix("Nothing was changed, since the other instances are unknown"):
        is_unused = any(check.status == CRITICAL for check in instance.checks().values())
        needs_replacement = not (is_forced or is_unused or is_outbound_only(instance.proxy.meta))
        is_needed = needs_replacement and not instance.has_replacement()
    if is_needed:
        raise CommandError(
            f"{name} is the only healthy instance of its service or subset, so calls would fail."
            " Nothing was changed: start another one first, or add -force"
        )
    with error_prefix(f"Error draining {name}"):
        _set_maintenance(instance, enable=True, reason=f"{_REASON} at {address or USUAL_ADMIN}")
    try:
        waiting.wait_for_catalog(instance, instance.node(), deadline, is_healthy=False)
        is_needed = needs_replacement and not instance.has_replacement()
        if envoy and not is_needed:
            _empty(instance, envoy, deadline, report)
    except CommandError as error:
        raise CommandError(
            f"{name} is not drained after {timeout_s:g} s: {error}\n"
            f"It stays out of use. Repeat the command to wait longer, or run {undo_command(instance)}"
        ) from None
    if is_needed:
        _set_maintenance(instance, enable=False)
        raise CommandError(
            f"The other instances were drained or failed meanwhile, so {name} takes calls again:"
            " drain one at a time"
        )


def undo_command(instance: ProxiedInstance) -> str:
    """Returns the command that ends the drain, as messages quote it."""
    return f"`proconsul services undrain {command_word(instance.id)}`"


def undrain(instance: ProxiedInstance, address: str, timeout_s: float) -> None:
    """Returns once callers can choose the instance again. Raises `CommandError`."""
    deadline = time.monotonic() + timeout_s
    node = instance.node()
    if address:
        if envoy := _running_envoy(instance, address):
            envoy.set_draining(False)
    else:
        with suppress(EnvoyError):  # an Envoy with another address is new, and does not drain
            if envoy := _running_envoy(instance, _noted_address(instance)):
                envoy.set_draining(False)
    with error_prefix(f"{instance.id} stays drained"):
        waiting.wait_for_fresh_checks(instance, deadline)
        _set_maintenance(instance, enable=False)
    with error_prefix(f"{instance.id} is no longer drained, but takes no calls yet"):
        waiting.wait_for_catalog(instance, node, deadline, is_healthy=True)
    time.sleep(waiting.QUIET_S)


def _running_envoy(instance: ProxiedInstance, address: str) -> Envoy | None:
    """Returns None if the proxy is stopped. Raises `EnvoyError` if it runs elsewhere."""
    try:
        envoy = Envoy(address)
        envoy.require_proxy(instance.proxy.id)
    except EnvoyError as error:
        checks = instance.checks().values()
        own = [check for check in checks if check.service_id == instance.proxy.id]
        # The port alone proves nothing, because the agent may be on another machine.
        is_down = any(check.type == "tcp" and check.status == CRITICAL for check in own)
        if (is_down or address.startswith("unix://")) and not instance.listens():
            return None
        raise EnvoyError(f"{error}\nGive the proxy's -admin-bind as -admin-addr") from None
    return envoy


def _noted_address(instance: ProxiedInstance) -> str:
    """Returns the admin address in the reason of the drain. Others can write that, so it must be local."""
    notes = "\n".join(check.notes for check in instance.checks().values())
    found = re.search(rf"(?m)^{_REASON} at (unix://.+|(localhost|127[.\d]+|\[::1\]):\d+)$", notes)
    return found[1] if found else USUAL_ADMIN


def _set_maintenance(instance: ProxiedInstance, *, enable: bool, reason: str | None = None) -> None:
    """Changes both the application, which counts for DNS, and the proxy, which may have no alias check."""
    for service_id in instance.ids:
        instance.client.agent.service_maintenance(service_id, enable=enable, reason=reason)


def _empty(instance: ProxiedInstance, envoy: Envoy, deadline: float, report: Progress) -> None:
    envoy.set_draining(True)
    load = waiting.wait_until_idle(envoy.load, deadline)
    if load.pooled:
        report(
            f"==> Idle connections are still open ({load.pooled}). Each closes after one more"
            " request, or without a loss when the proxy stops"
        )
    elif instance.proxy.kind not in (API_GATEWAY, INGRESS_GATEWAY):  # balancers follow `/ready`
        envoy.set_draining(False)
    if load.of_servers:
        report(
            f"==> Servers still have connections ({load.of_servers}), and reconnect when it stops"
        )
