"""`proconsul connect proxy`, with the flags of Consul's command/connect/proxy.

The proxy itself is in `mesh/builtin_proxy`.
"""

import asyncio
import contextlib
from copy import replace
from functools import partial

import uvloop

from proconsul.cli.command import API_FLAGS, Command, connect, out
from proconsul.cli.mesh.proxy_flags import parse_address, proxy_flags
from proconsul.cli.mesh.renewed_token import renewed_token
from proconsul.cli.startup_retry import WAIT_FLAG, startup_retry
from proconsul.client import Client, ConnectionSettings
from proconsul.config.goflags import Flag, Parsed, bool_flag, string_flag
from proconsul.domain.mesh.device_ports import split_device_port, with_device_port
from proconsul.mesh.builtin_proxy import process
from proconsul.mesh.builtin_proxy.config import (
    ANY_ADDRESS,
    LOOPBACK,
    PREPARED_QUERY,
    SERVICE,
    ProxyConfig,
    Public,
    UpstreamListener,
    check_startable,
    from_registration,
)
from proconsul.mesh.builtin_proxy.routes import CalledService
from proconsul.mesh.proxy_lookup import registration, sidecar_id
from proconsul.settings.telemetry import Logging
from proconsul.telemetry import logs
from proconsul.util.address import host_port
from proconsul.util.command_errors import CommandError, UsageError, error_prefix

HELP = """
  Runs a proxy that connects a service to the mesh without Envoy, until a signal
  stops it. It passes TCP with mutual TLS and enforces intentions. Its upstreams
  follow resolvers and mesh gateways. Routers, splitters, exposed paths and calls
  from a branch need `connect envoy`.
  The token needs service:write for the service that the proxy represents. Root
  needs none on a machine with the management token, except with -register.
  With a person's token, other users of this machine cannot call the upstreams,
  and the proxy ends once she has no valid token.

  Runs the sidecar that is registered for the service "web":

    $ proconsul connect proxy -sidecar-for web

  Makes "db" available at the local port 8181, and calls it as "web":

    $ proconsul connect proxy -service web -upstream db:8181

  Does the same for "db" in the datacenter shop2. Its calls do not fail over:

    $ proconsul connect proxy -service web -upstream db.shop2:5432

  Leads the local port 15900 to the port 5900 of a device:

    $ proconsul connect proxy -service admin -upstream hmi.shop2/5900:15900

  Accepts calls for "db" at port 8443, and passes them to port 5432:

    $ proconsul connect proxy -service db -service-addr 127.0.0.1:5432 \\
        -listen :8443 -register
"""


def command() -> Command:
    """Returns the command. Some defaults of its flags are in the environment."""
    flags = (
        *proxy_flags(),
        string_flag("service", "Name of the service that the proxy represents."),
        Flag(
            "upstream",
            "A service to call, as name[.datacenter][/device port]:[host:]port, or"
            " name.query:[host:]port for a prepared query. May be given several times. With"
            " -datacenter, a name may have dots.",
            _parse_upstream,
            (),
            many=True,
        ),
        Flag("listen", "The [host]:port at which to accept calls.", parse_address, None),
        Flag("service-addr", "The host:port of the service, for -listen.", parse_address, None),
        bool_flag("register", "Register the proxy with the agent while it runs. Needs -listen."),
        string_flag("register-id", "A suffix for the registered ID, to tell proxies apart."),
        string_flag("log-level", "TRACE, DEBUG, INFO, WARN or ERR.", "INFO"),
        bool_flag("log-json", "Write the log as JSON."),
        Flag("pprof-addr", "The [host]:port at which to serve /debug/pprof.", parse_address, None),
        WAIT_FLAG,
        *API_FLAGS,
    )
    return Command(HELP, _run, flags)


def _run(flags: Parsed) -> int:
    if flags.args:
        raise UsageError("Should have no non-flag arguments.")
    if not logs.is_level(flags["log-level"]):
        raise UsageError(f"Invalid log level: {flags['log-level']}. Use DEBUG, INFO, WARN or ERR")
    if flags["register"] and not (flags["service"] and flags["listen"]):
        raise UsageError("-register may only be specified with -service and -listen")
    # The agent would store the token of a registration.
    settings = connect(flags, as_root=not flags["register"]).settings
    is_registered = flags["proxy-id"] or flags["sidecar-for"]
    config = _from_agent(flags, settings) if is_registered else _from_flags(flags)
    definition = None
    if flags["register"]:
        definition = process.own_definition(flags["service"], flags["listen"], flags["register-id"])
    read_secret = partial(renewed_token, flags, as_root=not flags["register"])
    _announce(config)
    logs.setup(Logging(flags["log-level"], json=flags["log-json"]))
    with (
        error_prefix("==> Failed running proxy", CommandError, OSError),
        contextlib.suppress(asyncio.CancelledError),
    ):  # by a signal
        uvloop.run(
            process.run(
                config,
                settings,
                definition=definition,
                pprof=flags["pprof-addr"],
                read_secret=read_secret,
            )
        )
    out("==> Consul Connect proxy shutdown")
    return 0


def _from_agent(flags: Parsed, settings: ConnectionSettings) -> ProxyConfig:
    client = Client(settings._replace(datacenter=""))
    retry = startup_retry(flags, permissions_may_come=True)
    proxy_id = flags["proxy-id"] or sidecar_id(client, retry, flags["sidecar-for"])
    service = registration(client, retry, proxy_id)
    check_startable(service)
    return from_registration(service)


def _from_flags(flags: Parsed) -> ProxyConfig:
    if not flags["service"]:
        raise UsageError(
            "-service or -proxy-id must be specified so that proxy can configure itself."
        )
    public = None
    if flags["listen"]:
        if not flags["service-addr"]:
            raise UsageError("-service-addr must be specified with -listen")
        (host, port) = flags["listen"]
        (local_host, local_port) = flags["service-addr"]
        public = Public((host or ANY_ADDRESS, port), (local_host or LOOPBACK, local_port))
    upstreams = (_with_datacenter(row, flags["datacenter"]) for row in flags["upstream"])
    return ProxyConfig(flags["service"], public, tuple(upstreams))


def _with_datacenter(upstream: UpstreamListener, datacenter: str) -> UpstreamListener:
    """Reads the name as `connect dial` does. As in Consul, the flag `datacenter` allows failover."""
    try:
        callee = CalledService.parse(upstream.name, datacenter)
    except ValueError as error:
        raise UsageError(f"Invalid -upstream: {error}") from None
    if callee.port:
        raise UsageError(f'Invalid -upstream: "{upstream.name}" must end with its only device port')
    is_pinned = callee.is_pinned and not datacenter
    return replace(upstream, name=callee.name, datacenter=callee.datacenter, is_pinned=is_pinned)


def _parse_upstream(text: str) -> UpstreamListener:
    """Parses `name[.service|.query][/device port]:[host:]port`. Raises ValueError."""
    target, colon, address = text.partition(":")
    target, device_port = split_device_port(target)
    is_query = target.endswith(".query")
    name = target.removesuffix(".query" if is_query else ".service")
    if not colon or not name:
        raise ValueError(f'Upstream value should be name:addr in "{text}"')
    host, port = parse_address(address)
    kind = PREPARED_QUERY if is_query else SERVICE
    return UpstreamListener((host or LOOPBACK, port), name, kind, device_port=device_port)


def _label(upstream: UpstreamListener) -> str:
    name = f"{upstream.name}.{upstream.datacenter}" if upstream.is_pinned else upstream.name
    return with_device_port(name, upstream.device_port)


def _announce(config: ProxyConfig) -> None:
    public = config.public
    route = public and f"{host_port(public.bind)} => {host_port(public.application)}"
    rows = [
        ("Configuration mode", "Agent API" if config.proxy_id else "Flags"),
        ("Proxy ID", config.proxy_id) if config.proxy_id else ("Service", config.service),
        *(("Upstream", f"{_label(up)} => {host_port(up.bind)}") for up in config.upstreams),
        ("Public listener", route or "Disabled"),
    ]
    out("==> Consul Connect proxy starting...")
    out("\n".join(f"{name:>22}: {value}" for name, value in rows))
    out("\n==> Log data will now stream in as it occurs:\n")
