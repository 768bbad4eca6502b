"""`proconsul connect proxy`, with the flags of Consul's command/connect/proxy.

The proxy itself is in `builtin_proxy`.
"""

from __future__ import annotations

import asyncio
import contextlib

import uvloop

from proconsul.cli.command import API_FLAGS, Command, out
from proconsul.cli.connection import settings_from
from proconsul.cli.mesh.proxy_lookup import SIDECAR_KIND, proxy_flags, registration, sidecar_id
from proconsul.cli.startup_retry import WAIT_FLAG, StartupRetry
from proconsul.client import Client
from proconsul.config.goflags import Flag, Parsed, bool_flag, string_flag
from proconsul.domain.catalog.types import TRANSPARENT
from proconsul.mesh.builtin_proxy import process
from proconsul.mesh.builtin_proxy.config import (
    ANY_ADDRESS,
    LOOPBACK,
    ProxyConfig,
    Public,
    from_registration,
    parse_address,
    parse_upstream,
)
from proconsul.settings.telemetry import Logging
from proconsul.telemetry import logs
from proconsul.util.address import host_port
from proconsul.util.command_errors import CommandError, UsageError, error_prefix

HELP = """
  Runs a proxy that connects a service to the mesh without Envoy, until a signal
  stops it. It passes TCP with mutual TLS and enforces intentions. Routers,
  splitters, resolvers, mesh gateways and exposed paths need `connect envoy`.
  The token needs service:write for the service that the proxy represents.

  Runs the sidecar that is registered for the service "web":

    $ proconsul connect proxy -sidecar-for web

  Makes "db" available at the local port 8181, and calls it as "web":

    $ proconsul connect proxy -service web -upstream db:8181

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
            "A service to call, as name:[host:]port, or name.query:[host:]port for a prepared"
            " query. May be given several times. -datacenter says where it is.",
            parse_upstream,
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
    # Certificates and intentions always come from the agent's own datacenter.
    client = Client(settings_from(flags)._replace(datacenter=""))
    is_registered = flags["proxy-id"] or flags["sidecar-for"]
    config = _from_agent(flags, client) if is_registered else _from_flags(flags)
    _announce(config)
    logs.setup(Logging(flags["log-level"], json=flags["log-json"]))
    with (
        error_prefix("==> Failed running proxy", CommandError, OSError),
        contextlib.suppress(asyncio.CancelledError),
    ):  # by a signal
        uvloop.run(process.run(config, client, flags))
    out("==> Consul Connect proxy shutdown")
    return 0


def _from_agent(flags: Parsed, client: Client) -> ProxyConfig:
    retry = StartupRetry(flags["wait"], permissions_may_come=True)
    proxy_id = flags["proxy-id"] or sidecar_id(client, retry, flags["sidecar-for"])
    service = registration(client, retry, proxy_id)
    if service["Kind"] != SIDECAR_KIND:
        raise CommandError(f"{proxy_id} is a gateway: run it with `connect envoy`")
    if (service.get("Proxy") or {}).get("Mode") == TRANSPARENT:
        raise CommandError(
            f'{proxy_id} is transparent: run it with `connect envoy`, or set its mode to "direct"'
        )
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
    return ProxyConfig(flags["service"], public, tuple(flags["upstream"]))


def _announce(config: ProxyConfig) -> None:
    public = config.public
    route = public and f"{host_port(public.bind)} => {host_port(public.application)}"
    rows = [
        ("Configuration mode", "Agent API" if config.proxy_id else "Flags"),
        ("Proxy ID", config.proxy_id) if config.proxy_id else ("Service", config.service),
        *(("Upstream", f"{up.name} => {host_port(up.bind)}") for up in config.upstreams),
        ("Public listener", route or "Disabled"),
    ]
    out("==> Consul Connect proxy starting...")
    out("\n".join(f"{name:>22}: {value}" for name, value in rows))
    out("\n==> Log data will now stream in as it occurs:\n")
