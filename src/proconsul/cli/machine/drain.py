"""`services drain` and `services undrain`: maintenance, and a wait for its effect on calls."""

from proconsul.cli.command import CLIENT_FLAGS, JSON_FLAG, command, connect, out, out_result
from proconsul.cli.machine.support import (
    DIR_FLAG,
    addresses_own_machine,
    directory_of,
    machine_errors,
)
from proconsul.cli.reports import only_argument
from proconsul.client import Client
from proconsul.config.goflags import Parsed, bool_flag, duration_flag, string_flag
from proconsul.domain.mesh.shared_envoy import SHARED_ID
from proconsul.host.drain import hooks, maintenance, waiting
from proconsul.host.drain.instance import ProxiedInstance
from proconsul.util.command_errors import UsageError
lazy from proconsul.host.installed import Installed
lazy from proconsul.host.services import proxies
lazy from proconsul.host.services.proxies import locate

REQUEST_S = 10.0
_FLAGS = (
    duration_flag("timeout", "How long to wait.", waiting.TIMEOUT_S),
    string_flag(
        "admin-addr",
        "The admin interface of an Envoy that was started by hand, as HOST:PORT or unix://PATH."
        f" Default: {maintenance.USUAL_ADMIN}.",
    ),
    DIR_FLAG,
    JSON_FLAG,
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
    if name == SHARED_ID:
        _shared_hook(parsed, is_stop=True)
        return
    if parsed["hook"]:
        address = parsed["admin-addr"] or maintenance.USUAL_ADMIN
        hooks.before_stop(
            _connect(parsed), name, admin_address=address, timeout_s=parsed["timeout"], report=out
        )
        out_result(parsed, {"Service": name})
        return
    instance, address = _locate(parsed, name)
    maintenance.drain(
        instance, address, timeout_s=parsed["timeout"], is_forced=parsed["force"], report=out
    )
    out_result(
        parsed,
        {"Service": name, "Drained": True},
        f"==> {name} has no calls. It stays out of use until {maintenance.undo_command(instance)}",
    )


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
    if name == SHARED_ID:
        _shared_hook(parsed, is_stop=False)
        return
    if parsed["hook"]:
        if parsed["admin-addr"]:
            raise UsageError(
                "undrain -hook does not use Envoy's admin interface: leave out -admin-addr"
            )
        hooks.after_start(_connect(parsed), name, parsed["timeout"], out)
        out_result(parsed, {"Service": name})
        return
    instance, address = _locate(parsed, name)
    maintenance.undrain(instance, address, parsed["timeout"])
    out_result(parsed, {"Service": name, "Drained": False}, f"==> {name} takes calls again")


def _name(parsed: Parsed) -> str:
    name = only_argument(parsed, "service")
    if parsed["timeout"] <= 0:
        raise UsageError("-timeout must be positive, such as 30s")
    if name == SHARED_ID and not parsed["hook"]:
        raise UsageError(f"{SHARED_ID} is the shared Envoy: name one of its services, or add -hook")
    if parsed["hook"] and name != SHARED_ID and parsed.given.keys() & {"dir", "force"}:
        raise UsageError("-hook takes neither -dir nor -force")
    if parsed["dir"] and parsed.given.keys() & {flag.name for flag in CLIENT_FLAGS}:
        raise UsageError("-dir supplies the agent's address and the token: leave out the others")
    return name


def _shared_hook(parsed: Parsed, *, is_stop: bool) -> None:
    with machine_errors("Error in the hook of the shared Envoy"):
        machine = Installed.load(directory_of(parsed))
        hook = proxies.before_shared_stop if is_stop else proxies.after_shared_start
        hook(machine, parsed["timeout"], out)
    out_result(parsed, {"Service": SHARED_ID})


def _connect(parsed: Parsed) -> Client:
    return Client(connect(parsed, as_root=False).settings._replace(timeout_s=REQUEST_S))


def _locate(parsed: Parsed, name: str) -> tuple[ProxiedInstance, str]:
    """Returns the instance, and its admin address if that is known."""
    agent = _connect(parsed)
    if not addresses_own_machine(parsed, agent.settings):
        return ProxiedInstance.find(agent, name), parsed["admin-addr"]
    with machine_errors(f"Error finding {name}"):
        machine = Installed.load(directory_of(parsed))
        instance, address = locate(machine, name, agent.settings.token)
    return instance, parsed["admin-addr"] or address
