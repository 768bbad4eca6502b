"""`services drain` and `services undrain`: maintenance, and a wait for its effect on calls."""

from __future__ import annotations

import os
import re
import time
from contextlib import suppress

from proconsul.cli.command import CLIENT_FLAGS, command, connect, out
from proconsul.cli.machine.support import DIR_FLAG, directory_of, machine_errors
from proconsul.cli.reports import only_argument
from proconsul.client import Client
from proconsul.client.settings import DEFAULT_ADDRESS
from proconsul.config.goflags import Parsed, bool_flag, duration_flag, string_flag
from proconsul.domain.catalog.types import CRITICAL, INGRESS_GATEWAY
from proconsul.host.drain import hooks, waiting
from proconsul.host.drain.envoy import Envoy, EnvoyError
from proconsul.host.drain.instance import Instance
from proconsul.util.command_errors import CommandError, UsageError, error_prefix
from proconsul.util.defaults import CONFIG_DIRECTORY

REQUEST_S = 10.0
USUAL_ADMIN = "localhost:19000"
_REASON = "Drained by `proconsul services drain`"
_FLAGS = (
    duration_flag("timeout", "How long to wait.", waiting.TIMEOUT_S),
    string_flag(
        "admin-addr",
        "The admin interface of an Envoy that was started by hand, as HOST:PORT or unix://PATH."
        f" Default: {USUAL_ADMIN}.",
    ),
    DIR_FLAG,
    *CLIENT_FLAGS,
)


@command(
    bool_flag("force", "Also drain the only healthy instance, whose calls then fail."),
    bool_flag(
        "hook",
        "For a service manager that stops the proxy next. The drain ends with `undrain -hook`, or"
        " expires. The last healthy instance stays in use. Give an ID, not a name.",
    ),
    *_FLAGS,
    usage="[options] NAME|ID",
)
def drain(parsed: Parsed) -> None:
    """Takes an instance or a gateway of this machine out of use, and returns once it has
    no calls, from any datacenter. It cuts none: if some outlast the timeout, the exit
    status is 1. The instance stays drained until "proconsul services undrain", also
    after reboots. After "proconsul setup", root needs no token.

    $ proconsul services drain api
    $ proconsul services drain -timeout 2m mesh-gateway
    $ proconsul services drain -admin-addr localhost:19001 web-1
    """
    name = _name(parsed)
    if parsed["hook"]:
        address = parsed["admin-addr"] or USUAL_ADMIN
        hooks.before_stop(_connect(parsed), name, address, parsed["timeout"])
        return
    instance, address = _locate(parsed, name)
    deadline = time.monotonic() + parsed["timeout"]
    envoy = _running_envoy(instance, address or USUAL_ADMIN)
    with error_prefix("Nothing was changed, since the other instances are unknown"):
        is_unused = any(row["Status"] == CRITICAL for row in instance.checks().values())
        needs_replacement = not (parsed["force"] or is_unused)
        is_needed = needs_replacement and not instance.has_replacement()
    if is_needed:
        raise CommandError(
            f"{name} is the only healthy instance of its service or subset, so calls would fail."
            " Nothing was changed: start another one first, or add -force"
        )
    undo = f"`proconsul services undrain {instance.id}`"
    with error_prefix(f"Error draining {name}"):
        _set_maintenance(instance, enable="true", reason=f"{_REASON} at {address or USUAL_ADMIN}")
    try:
        waiting.wait_for_catalog(instance, instance.node(), deadline, is_healthy=False)
        is_needed = needs_replacement and not instance.has_replacement()
        if envoy and not is_needed:
            _empty(instance, envoy, deadline)
    except CommandError as error:
        raise CommandError(
            f"{name} is not drained after {parsed['timeout']:g} s: {error}\n"
            f"It stays out of use. Repeat the command to wait longer, or run {undo}"
        ) from None
    if is_needed:
        _set_maintenance(instance, enable="false")
        raise CommandError(
            f"The other instances were drained or failed meanwhile, so {name} takes calls again:"
            " drain one at a time"
        )
    out(f"==> {name} has no calls. It stays out of use until {undo}")


@command(
    bool_flag(
        "hook", "For a service manager that has started the proxy. It ends only `drain -hook`."
    ),
    *_FLAGS,
    usage="[options] NAME|ID",
)
def undrain(parsed: Parsed) -> None:
    """Ends the drain or the maintenance of an instance or a gateway of this machine. It
    returns once the checks pass, and callers can choose the instance again.

    $ proconsul services undrain api
    """
    name = _name(parsed)
    if parsed["hook"]:
        if parsed["admin-addr"]:
            raise UsageError(
                "undrain -hook does not use Envoy's admin interface: leave out -admin-addr"
            )
        hooks.after_start(_connect(parsed), name, parsed["timeout"])
        return
    instance, address = _locate(parsed, name)
    deadline = time.monotonic() + parsed["timeout"]
    node = instance.node()
    if address:
        if envoy := _running_envoy(instance, address):
            envoy.set_draining(False)
    else:
        with suppress(EnvoyError):  # an Envoy with another address is new, and does not drain
            if envoy := _running_envoy(instance, _noted_address(instance)):
                envoy.set_draining(False)
    with error_prefix(f"{name} stays drained"):
        waiting.wait_for_fresh_checks(instance, deadline)
        _set_maintenance(instance, enable="false")
    with error_prefix(f"{name} is no longer drained, but takes no calls yet"):
        waiting.wait_for_catalog(instance, node, deadline, is_healthy=True)
    time.sleep(waiting.QUIET_S)
    out(f"==> {name} takes calls again")


def _name(parsed: Parsed) -> str:
    name = only_argument(parsed, "service")
    if parsed["timeout"] <= 0:
        raise UsageError("-timeout must be positive, such as 30s")
    if parsed["hook"] and parsed.given.keys() & {"dir", "force"}:
        raise UsageError("-hook takes neither -dir nor -force")
    if parsed["dir"] and parsed.given.keys() & {flag.name for flag in CLIENT_FLAGS}:
        raise UsageError("-dir supplies the agent's address and the token: leave out the others")
    return name


def _connect(parsed: Parsed) -> Client:
    return Client(connect(parsed, as_root=False).settings._replace(timeout_s=REQUEST_S))


def _locate(parsed: Parsed, name: str) -> tuple[Instance, str]:
    """Returns the instance, and its admin address if that is known."""
    agent = _connect(parsed)
    is_own_agent = agent.settings.address == DEFAULT_ADDRESS and os.geteuid() == 0
    if not (parsed["dir"] or (is_own_agent and os.path.isdir(f"{CONFIG_DIRECTORY}/tokens"))):
        return Instance.find(agent, name), parsed["admin-addr"]
    # The hooks of units do not need these modules, which take long to load.
    from proconsul.host.installed import Installed
    from proconsul.host.services.proxies import locate

    with machine_errors(f"Error finding {name}"):
        machine = Installed.load(directory_of(parsed))
        instance, address = locate(machine, name, agent.settings.token)
    return instance, parsed["admin-addr"] or address


def _running_envoy(instance: Instance, address: str) -> Envoy | None:
    """Returns None if the proxy is stopped. Raises `EnvoyError` if it runs elsewhere."""
    try:
        envoy = Envoy(address)
        envoy.require_proxy(instance.proxy["ID"])
    except EnvoyError as error:
        checks = instance.checks().values()
        own = [row for row in checks if row["ServiceID"] == instance.proxy["ID"]]
        # The port alone proves nothing, because the agent may be on another machine.
        is_down = any(row["Type"] == "tcp" and row["Status"] == CRITICAL for row in own)
        if (is_down or address.startswith("unix://")) and not instance.listens():
            return None
        raise EnvoyError(f"{error}\nGive the proxy's -admin-bind as -admin-addr") from None
    return envoy


def _noted_address(instance: Instance) -> str:
    """Returns the admin address in the reason of the drain. Others can write that, so it must be local."""
    notes = "\n".join(row["Notes"] for row in instance.checks().values())
    found = re.search(rf"(?m)^{_REASON} at (unix://.+|(localhost|127[.\d]+|\[::1\]):\d+)$", notes)
    return found[1] if found else USUAL_ADMIN


def _set_maintenance(instance: Instance, **query: str) -> None:
    """The application counts for DNS. The proxy needs its own, since it may have no alias check."""
    for service_id in instance.ids:
        instance.agent.put(f"/v1/agent/service/maintenance/{service_id}", query=query)


def _empty(instance: Instance, envoy: Envoy, deadline: float) -> None:
    envoy.set_draining(True)
    load = waiting.wait_until_idle(envoy.load, deadline)
    if load.pooled:
        out(
            f"==> Idle connections are still open ({load.pooled}). Each closes after one more"
            " request, or without a loss when the proxy stops"
        )
    elif instance.proxy["Kind"] != INGRESS_GATEWAY:  # its load balancer follows `/ready`
        envoy.set_draining(False)
    if load.of_servers:
        out(f"==> Servers still have connections ({load.of_servers}), and reconnect when it stops")
