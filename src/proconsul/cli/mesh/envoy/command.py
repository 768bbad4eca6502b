"""`proconsul connect envoy`: registers a gateway, writes Envoy's bootstrap, and runs Envoy.

It follows Consul's command/connect/envoy.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from proconsul.cli.command import CLIENT_FLAGS, NAMESPACE_FLAG, Command, connect, out
from proconsul.cli.mesh.envoy.agent_address import (
    find_grpc_address,
    grpc_flags,
    read_agent_authorities,
)
from proconsul.cli.mesh.envoy.prometheus import PROMETHEUS_FLAGS, parse_prometheus_flags
from proconsul.cli.mesh.proxy_lookup import (
    SIDECAR_KIND,
    catalog_registration,
    only_gateway,
    proxy_flags,
    registration,
    sidecar_id,
)
from proconsul.cli.startup_retry import WAIT_FLAG, StartupRetry
from proconsul.client import ApiError, Client
from proconsul.config.goflags import Flag, Parsed, bool_flag, int_flag, string_flag
from proconsul.mesh.envoy.settings import Settings
from proconsul.mesh.envoy_process.bootstrap import (
    ADMIN_ACCESS_LOG,
    DRAIN_S,
    ENVOY_VERSION_ADVISED,
    INGRESS_DRAIN_S,
    Bootstrap,
    exec_envoy,
    find_envoy,
    hide_token,
    is_older,
    reported_version,
    resolved,
    with_quick_drain,
)
from proconsul.mesh.envoy_process.gateway_addresses import (
    AddressFlag,
    bind_config,
    parse_address,
    parse_named_address,
)
from proconsul.mesh.envoy_process.settings import configured
from proconsul.mesh.envoy_process.template import TEMPLATE_SETTING, from_template
from proconsul.net import trust
from proconsul.util import socket_paths, unsupported
from proconsul.util.address import host_port
from proconsul.util.command_errors import CommandError, error_prefix
from proconsul.util.errors import ProconsulError

GATEWAY_KINDS = {
    "terminating": "terminating-gateway",
    "mesh": "mesh-gateway",
    "ingress": "ingress-gateway",
}
HELP = """
  Writes the bootstrap configuration of an Envoy that is a sidecar or a gateway,
  and then runs Envoy in place of this command, with the options after "--"
  (such as --concurrency 1) passed on to it. The token needs service:write for
  the service that the proxy represents.

  Runs the sidecar of the service "web". Every Envoy on a machine needs an
  admin port of its own:

    $ proconsul connect envoy -sidecar-for web -admin-bind localhost:19001

  Registers a mesh gateway that carries the traffic between the servers of
  federated datacenters, and runs it:

    $ proconsul connect envoy -gateway=mesh -register -expose-servers \\
        -address 10.0.0.5:8443 -wan-address 192.0.2.5:8443

  Prints the bootstrap of a gateway that is registered already:

    $ proconsul connect envoy -gateway=mesh -bootstrap
"""


def command() -> Command:
    """Returns the command. Some defaults of its flags are in the environment."""
    address = AddressFlag()
    flags = (
        string_flag("gateway", "The type of gateway to run: mesh, ingress or terminating."),
        bool_flag("mesh-gateway", "Deprecated name of -gateway=mesh."),
        *proxy_flags(),
        bool_flag("register", "Register a new gateway service before starting Envoy."),
        bool_flag("expose-servers", "Expose the servers for WAN federation via this mesh gateway."),
        Flag("address", "LAN address to advertise.", parse_address, address),
        Flag("wan-address", "WAN address to advertise.", parse_address, address),
        Flag(
            "bind-address",
            "Bind address to use instead of the default binding rules, as <name>=<ip>:<port>. May"
            " be specified multiple times.",
            parse_named_address,
            many=True,
        ),
        string_flag("service", "Service name to use for the registration."),
        string_flag(
            "deregister-after-critical",
            "How long the gateway's health check can fail before it is deregistered.",
            "6h",
        ),
        string_flag(
            "admin-bind",
            "The address:port of Envoy's admin server, or unix://PATH.",
            "localhost:19000",
        ),
        string_flag("admin-access-log-path", "Access log of the admin server.", ADMIN_ACCESS_LOG),
        bool_flag(
            "bootstrap",
            "Print the bootstrap configuration and do not run Envoy. Start it with --drain-time-s 1"
            " (15 for an ingress gateway) and --drain-strategy immediate, as this command does."
            " Otherwise connections that are no longer allowed stay open for ten minutes.",
        ),
        string_flag("envoy-ready-bind-address", "Address of the ready listener.", "127.0.0.1"),
        int_flag(
            "envoy-ready-bind-port",
            "Port of a listener that answers GET /ready. Ingress gateways have one at -address.",
        ),
        string_flag("envoy-binary", "The envoy binary to run. Default: the one on $PATH."),
        *grpc_flags(),
        bool_flag(
            "no-central-config",
            "Do not request the proxy's registration from the local agent, which may be unreachable.",
        ),
        WAIT_FLAG,
        string_flag(
            "envoy-version", "Envoy's version, for -bootstrap. Otherwise the binary is asked."
        ),
        bool_flag("ignore-envoy-compatibility", "Do not warn about an old Envoy."),
        bool_flag("enable-config-gen-logging", "Report each step on standard error."),
        bool_flag(
            "omit-deprecated-tags",
            "Tag statistics only with consul.destination.service and the like, not also with consul.service.",
        ),
        string_flag(
            "node-name",
            "Looks up -proxy-id on this node of the catalog. -grpc-addr must be a server.",
        ),
        *PROMETHEUS_FLAGS,
        *CLIENT_FLAGS,
        NAMESPACE_FLAG,
    )
    return Command(HELP, _run, flags, usage="[options] [-- envoy options]")


def _run(parsed: Parsed) -> int:
    """Returns the exit status, unless Envoy has replaced the process."""
    try:
        return _Envoy(parsed, connect(parsed, as_root=False)).run()
    except (CommandError, ProconsulError) as error:
        raise CommandError(f"==> {error}") from None


def _has_acls(agent: Client) -> bool:
    try:
        return bool(agent.get("/v1/agent/self").get("DebugConfig", {}).get("ACLsEnabled"))
    except ApiError as error:
        return error.status == 403


def _admin_logger(logs: Mapping[str, Any]) -> Mapping[str, Any] | None:
    """Returns the logger for a proxy's `AccessLogs`. Only then are Envoy's messages loaded."""
    if not logs.get("Enabled"):
        return None
    from proconsul.mesh.envoy.access_logs import access_log_json

    return access_log_json(logs)


class _Envoy:
    """One run of the command."""

    def __init__(self, parsed: Parsed, agent: Client) -> None:
        self._flags = parsed
        self._agent = agent
        self._retry = StartupRetry(parsed["wait"], permissions_may_come=True)
        self._gateway = str(parsed["gateway"])
        self._service = str(parsed["service"])
        self._proxy_id = str(parsed["proxy-id"])
        self._version = str(parsed["envoy-version"])
        self._prometheus = parse_prometheus_flags(parsed)

    def run(self) -> int:
        self._validate()
        kind = GATEWAY_KINDS.get(self._gateway, "")
        self._service = self._service or kind
        self._proxy_id = self._proxy_id or self._find_proxy(kind)
        if self._flags["register"]:
            self._register(kind)
        service: dict[str, Any] = {"Kind": kind or SIDECAR_KIND}
        if not self._flags["no-central-config"]:
            self._log(f"Reading the registration of {self._proxy_id}")
            if node := self._flags["node-name"]:
                service = self._retry.call(
                    lambda: catalog_registration(self._agent, node, self._proxy_id)
                )
            else:
                service = registration(self._agent, self._retry, self._proxy_id)
            if not self._agent.settings.token and _has_acls(self._agent):
                sys.stderr.write(
                    "==> No ACL token was provided to Envoy, so it acts with the agent's default token:"
                    " give the service's token by -token-file or CONSUL_HTTP_TOKEN\n"
                )
        binary = "" if self._flags["bootstrap"] else find_envoy(str(self._flags["envoy-binary"]))
        self._find_version(binary)
        text = json.dumps(self._document(service), indent=2)
        if binary:
            given = self._flags.args
            is_ingress = service["Kind"] == GATEWAY_KINDS["ingress"]
            options = with_quick_drain(given, INGRESS_DRAIN_S if is_ingress else DRAIN_S)
            exec_envoy(binary, text.encode(), options)
        out(text)
        return 0

    def _find_version(self, binary: str) -> None:
        self._version = (binary and reported_version(binary)) or self._version
        is_old = is_older(self._version, ENVOY_VERSION_ADVISED)
        if is_old and not self._flags["ignore-envoy-compatibility"]:
            major, minor = ENVOY_VERSION_ADVISED
            sys.stderr.write(
                f"==> Envoy {self._version} may ignore or reject some of its settings:"
                f" install {major}.{minor} or later\n"
            )

    def _log(self, step: str) -> None:
        if self._flags["enable-config-gen-logging"]:
            sys.stderr.write(f"[DEBUG] {step}\n")

    def _validate(self) -> None:
        if self._flags["node-name"] and (self._flags["register"] or not self._proxy_id):
            raise CommandError(
                "'-node-name' requires '-proxy-id', and cannot be used with '-register'"
            )
        if self._gateway == "api":
            raise CommandError(unsupported.API_GATEWAY)
        if self._flags["mesh-gateway"]:
            if self._gateway:
                raise CommandError(
                    "The mesh-gateway flag is deprecated and cannot be used alongside the gateway"
                    " flag"
                )
            self._gateway = "mesh"
        if self._flags["expose-servers"]:
            if self._gateway != "mesh":
                raise CommandError("'-expose-servers' can only be used for mesh gateways")
            if not self._flags["register"]:
                raise CommandError("'-expose-servers' requires '-register'")
        if self._gateway and self._gateway not in GATEWAY_KINDS:
            raise CommandError("Gateway must be one of: terminating, mesh, or ingress")
        if self._flags["register"] and not self._gateway:
            raise CommandError("Auto-Registration can only be used for gateways")

    def _find_proxy(self, kind: str) -> str:
        """Returns the ID of the proxy if -proxy-id does not give it."""
        if self._flags["sidecar-for"]:
            return sidecar_id(self._agent, self._retry, self._flags["sidecar-for"])
        if not kind:
            raise CommandError(
                "No proxy ID specified. One of -proxy-id, -sidecar-for, or -gateway is required"
            )
        if self._flags["register"]:
            return self._service
        gateway = only_gateway(self._agent, self._retry, kind)
        self._service = str(gateway["Service"])
        return str(gateway["ID"])

    def _register(self, kind: str) -> None:
        lan = self._flags["address"]
        wan = self._flags["wan-address"]
        service = {
            "Kind": kind,
            "Name": self._service,
            "ID": self._proxy_id,
            "Address": lan.host,
            "Port": lan.port,
            "Meta": {"consul-wan-federation": "1"} if self._flags["expose-servers"] else None,
            "TaggedAddresses": {
                name: address.as_json()
                for name, address in (("lan", lan), ("wan", wan))
                if address.host
            },
            "Proxy": {"Config": bind_config(lan, wan, self._flags["bind-address"])},
            "Check": {
                "Name": f"{kind} listening",
                "TCP": host_port((lan.host or "127.0.0.1", lan.port)),
                "Interval": "10s",
                "DeregisterCriticalServiceAfter": self._flags["deregister-after-critical"],
            },
        }
        with error_prefix(f'Error registering service "{self._service}"', ApiError):
            self._retry.call(lambda: self._agent.put_json("/v1/agent/service/register", service))
        # With -bootstrap, standard output must contain nothing else.
        sys.stderr.write(f"==> Registered service: {self._service}\n")

    def _document(self, service: Mapping[str, Any]) -> dict[str, Any]:
        """Returns the whole bootstrap for a registration."""
        bootstrap = self._bootstrap(service)
        self._log(f"Writing the bootstrap for {bootstrap.agent}")
        settings = Settings((service.get("Proxy") or {}).get("Config"))
        template = settings.text(TEMPLATE_SETTING)
        if not (template or self._flags["bootstrap"]):
            bootstrap = hide_token(bootstrap)
        usual = configured(bootstrap, settings, self._ready_address(), self._prometheus)
        return from_template(template, bootstrap, usual) if template else usual

    def _ready_address(self) -> str:
        """An ingress gateway needs a listener at its registered address, because its check connects there."""
        if port := self._flags["envoy-ready-bind-port"]:
            return host_port((self._flags["envoy-ready-bind-address"], port))
        lan = self._flags["address"]
        return host_port((lan.host or "127.0.0.1", lan.port)) if self._gateway == "ingress" else ""

    def _bootstrap(self, service: Mapping[str, Any]) -> Bootstrap:
        proxy = service.get("Proxy") or {}
        destination = proxy.get("DestinationServiceName") or self._flags["sidecar-for"]
        access = self._agent.settings
        agent = find_grpc_address(self._flags, self._agent)
        certificate = None
        if agent.tls and access.client_cert:
            files = access.client_cert, access.client_key or access.client_cert
            certificate = trust.read_pair(*files, ("-client-cert", "-client-key"))
        admin, _, admin_socket = self._flags["admin-bind"].partition("unix://")
        if not self._flags["bootstrap"]:
            with error_prefix("Cannot open the directory of a socket", OSError):
                admin_socket = socket_paths.shorten(admin_socket)
                agent = replace(agent, socket_path=socket_paths.shorten(agent.socket_path))
        return Bootstrap(
            proxy_id=self._proxy_id,
            node_name=self._flags["node-name"],
            cluster=destination or self._service or self._proxy_id,
            service=destination or service.get("Service") or self._service,
            datacenter=service.get("Datacenter") or "",
            has_deprecated_tags=not self._flags["omit-deprecated-tags"],
            agent=agent,
            admin=("127.0.0.1", 0) if admin_socket else resolved(admin, "-admin-bind"),
            admin_socket=admin_socket,
            admin_access_log=str(self._flags["admin-access-log-path"]) or ADMIN_ACCESS_LOG,
            admin_logger=_admin_logger(proxy.get("AccessLogs") or {}),
            token=access.token,
            ca_pem=read_agent_authorities(self._flags, self._agent) if agent.tls else "",
            server_name=access.tls_server_name,
            client_certificate=certificate,
            envoy_version=self._version,
        )
