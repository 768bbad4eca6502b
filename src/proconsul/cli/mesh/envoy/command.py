"""`proconsul connect envoy`: registers a gateway, writes Envoy's bootstrap, and runs Envoy.

It follows Consul's command/connect/envoy.
"""

import os

from proconsul.cli.command import CLIENT_FLAGS, NAMESPACE_FLAG, Command, connect, err, out
from proconsul.cli.mesh.envoy.prometheus import PROMETHEUS_FLAGS, parse_prometheus_flags
from proconsul.cli.mesh.proxy_flags import proxy_flags
from proconsul.cli.startup_retry import WAIT_FLAG, startup_retry
from proconsul.config.goflags import Flag, Parsed, bool_flag, int_flag, string_flag
from proconsul.config.sockaddr_functions import expand
from proconsul.mesh.envoy_process.agent_address import (
    GrpcOptions,
)
from proconsul.mesh.envoy_process.bootstrap import (
    ADMIN_ACCESS_LOG,
)
from proconsul.mesh.envoy_process.gateway_addresses import (
    AddressFlag,
    parse_address,
    parse_named_address,
)
from proconsul.mesh.envoy_process.gateway_registration import GatewayOptions
from proconsul.mesh.envoy_process.launcher import EnvoyLauncher, EnvoyOptions
from proconsul.util.command_errors import CommandError
from proconsul.util.errors import ProconsulError

GATEWAY_KINDS = {
    "api": "api-gateway",
    "terminating": "terminating-gateway",
    "mesh": "mesh-gateway",
    "ingress": "ingress-gateway",
}
HELP = """
  Writes the bootstrap configuration of an Envoy that is a sidecar or a gateway,
  and then runs Envoy in place of this command, with the options after "--"
  passed on to it. The default of --concurrency is PROCONSUL_ENVOY_WORKERS, or
  else 1 in a branch. The token needs service:write for the service that the
  proxy represents.

  Runs the sidecar of the service "web". Every Envoy on a machine needs an
  admin port of its own:

    $ proconsul connect envoy -sidecar-for web -admin-bind localhost:19001

  Registers a mesh gateway that carries the traffic between the servers of
  federated datacenters, and runs it:

    $ proconsul connect envoy -gateway=mesh -register -expose-servers \\
        -address 10.0.0.5:8443 -wan-address 192.0.2.5:8443

  Registers an API gateway, and runs it. Its ports are in the api-gateway entry
  of the same name:

    $ proconsul connect envoy -gateway=api -register -service edge

  Prints the bootstrap of a gateway that is registered already:

    $ proconsul connect envoy -gateway=mesh -bootstrap
"""


def command() -> Command:
    """Returns the command. Some defaults of its flags are in the environment."""
    address = AddressFlag()
    flags = (
        string_flag("gateway", "The type of gateway to run: api, mesh, ingress or terminating."),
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
            " (15 for an API or ingress gateway) and --drain-strategy immediate, as this command does."
            " Otherwise connections that are no longer allowed stay open for ten minutes.",
        ),
        Flag(
            "envoy-ready-bind-address",
            "Address of the ready listener, or a template.",
            expand,
            "127.0.0.1",
            value_name="string",
        ),
        int_flag(
            "envoy-ready-bind-port",
            "Port of a listener that answers GET /ready. Ingress gateways have one at -address.",
        ),
        string_flag("envoy-binary", "The envoy binary to run. Default: the one on $PATH."),
        *_grpc_flags(),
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


def _grpc_flags() -> tuple[Flag, ...]:
    """Returns the flags, whose defaults are in the environment."""
    return (
        string_flag(
            "grpc-addr",
            "The agent's gRPC address, as host:port, http(s)://host:port or unix:///path. Also set by"
            " CONSUL_GRPC_ADDR.",
            os.environ.get("CONSUL_GRPC_ADDR", ""),
        ),
        string_flag(
            "grpc-ca-file",
            "File of the CA that signed the agent's gRPC certificate, if not -ca-file. It turns on TLS"
            " for a Unix socket. Also set by CONSUL_GRPC_CACERT.",
            os.environ.get("CONSUL_GRPC_CACERT", ""),
        ),
        string_flag(
            "grpc-ca-path",
            "Like -grpc-ca-file, but a directory of certificates. Also set by CONSUL_GRPC_CAPATH.",
            os.environ.get("CONSUL_GRPC_CAPATH", ""),
        ),
    )


def _run(flags: Parsed) -> None:
    try:
        client = connect(flags, as_root=False)
        retry = startup_retry(flags, permissions_may_come=True)
        launcher = EnvoyLauncher(_options(flags), client, retry, err)
        if flags["bootstrap"]:
            out(launcher.bootstrap_json())
        else:
            launcher.exec(flags["envoy-binary"], flags.args)
    except (CommandError, ProconsulError) as error:
        raise CommandError(f"==> {error}") from None


def _options(flags: Parsed) -> EnvoyOptions:
    if flags["node-name"] and (flags["register"] or not flags["proxy-id"]):
        raise CommandError("'-node-name' requires '-proxy-id', and cannot be used with '-register'")
    ready_port = flags["envoy-ready-bind-port"]
    return EnvoyOptions(
        proxy_id=flags["proxy-id"],
        sidecar_for=flags["sidecar-for"],
        gateway=_gateway(flags),
        service=flags["service"],
        node_name=flags["node-name"],
        reads_registration=not flags["no-central-config"],
        grpc=GrpcOptions(
            address=flags["grpc-addr"],
            ca_file=flags["grpc-ca-file"],
            ca_path=flags["grpc-ca-path"],
            may_ask_about_tls=not flags["no-central-config"],
        ),
        admin_bind=flags["admin-bind"],
        admin_access_log=flags["admin-access-log-path"] or ADMIN_ACCESS_LOG,
        ready_bind=(flags["envoy-ready-bind-address"], ready_port) if ready_port else None,
        prometheus=parse_prometheus_flags(flags),
        has_deprecated_tags=not flags["omit-deprecated-tags"],
        envoy_version=flags["envoy-version"],
        warns_about_version=not flags["ignore-envoy-compatibility"],
        reports_steps=flags["enable-config-gen-logging"],
    )


def _gateway(flags: Parsed) -> GatewayOptions | None:
    name = flags["gateway"]
    if flags["mesh-gateway"]:
        if name:
            raise CommandError(
                "The mesh-gateway flag is deprecated and cannot be used alongside the gateway flag"
            )
        name = "mesh"
    if flags["expose-servers"]:
        if name != "mesh":
            raise CommandError("'-expose-servers' can only be used for mesh gateways")
        if not flags["register"]:
            raise CommandError("'-expose-servers' requires '-register'")
    if not name:
        if flags["register"]:
            raise CommandError("Auto-Registration can only be used for gateways")
        return None
    if name not in GATEWAY_KINDS:
        raise CommandError("Gateway must be one of: api, terminating, mesh, or ingress")
    return GatewayOptions(
        kind=GATEWAY_KINDS[name],
        should_register=flags["register"],
        lan=flags["address"],
        wan=flags["wan-address"],
        binds=flags["bind-address"],
        exposes_servers=flags["expose-servers"],
        deregister_after=flags["deregister-after-critical"],
    )
