"""Finds out where Envoy reaches the agent's gRPC service, whether it speaks TLS, and which CAs it trusts."""

from collections.abc import Callable
from dataclasses import dataclass

from proconsul.client import ApiError, Client
from proconsul.mesh.envoy_process.bootstrap import XdsAddress, resolved
from proconsul.net import trust
from proconsul.util.command_errors import CommandError
from proconsul.util.defaults import GRPC_PORT


@dataclass(frozen=True, slots=True, kw_only=True)
class GrpcOptions:
    """What the operator has said about the agent's gRPC service."""

    address: str
    """host:port, http(s)://host:port or unix:///path. If it is empty, the agent is asked."""
    ca_file: str
    ca_path: str
    may_ask_about_tls: bool
    """False if the agent may be unreachable."""


def find_grpc_address(
    options: GrpcOptions, client: Client, report: Callable[[str], None]
) -> XdsAddress:
    """Returns the given address, or else the agent's own. `report` gets warnings. Raises `CommandError`."""
    address = options.address or _served_address(client, report)
    scheme, separator, rest = address.partition("://")
    if separator and scheme == "unix":
        return XdsAddress(socket_path=rest, tls=_socket_has_tls(options, client))
    host, port = resolved(rest if separator else address, "-grpc-addr")
    tls = scheme.lower() == "https" if separator else _port_has_tls(options, client, port)
    return XdsAddress(host, port, tls=tls)


def _port_has_tls(options: GrpcOptions, client: Client, port: int) -> bool:
    """HTTPS alone does not imply TLS for gRPC, except with an agent of Consul 1.8."""
    if not client.settings.uses_tls or not options.may_ask_about_tls:
        return False
    try:
        ports = _ports(client)
    except ApiError:
        return False
    return port in ports.values() and port != ports.get("http://")


def _socket_has_tls(options: GrpcOptions, client: Client) -> bool:
    """Nomad forwards its socket to the TLS port if it uses HTTPS itself, unless it is given a port."""
    if options.ca_file or options.ca_path:
        return True
    if not client.settings.uses_tls:
        return False
    try:
        return not options.may_ask_about_tls or next(iter(_ports(client)), "") != "http://"
    except ApiError:  # the token of a service may not read the agent
        return True


def _served_address(client: Client, report: Callable[[str], None]) -> str:
    """The agent serves gRPC on the same host as HTTP, which may not be 127.0.0.1."""
    host = "" if client.settings.scheme == "unix" else client.settings.address.rpartition(":")[0]
    try:
        ports = _ports(client)
    except ApiError as error:
        report(f"==> Error connecting to Consul agent: {error}")
        report(f"    Defaulting to grpc port = {GRPC_PORT}")
        ports = {"http://": GRPC_PORT}
    if not ports:
        raise CommandError("agent has grpc disabled: set its ports.grpc or ports.grpc_tls")
    scheme, port = next(iter(ports.items()))
    return f"{scheme}{host or 'localhost'}:{port}"


def _ports(client: Client) -> dict[str, int]:
    """Returns the agent's gRPC ports by scheme, the best first. Consul 1.8 reports no scheme."""
    about = client.agent.info()
    ports = {
        "https://": about.xds.ports.tls if about.xds else 0,
        "http://": about.xds.ports.plaintext if about.xds else 0,
        "": about.debug_config.get("GRPCPort"),
    }
    return {scheme: int(port) for scheme, port in ports.items() if port and int(port) > 0}


def read_agent_authorities(options: GrpcOptions, client: Client) -> str:
    """Returns the CAs, as PEM text, that verify the agent's certificate. There may be none."""
    bundles = trust.read_authorities(
        options.ca_file, options.ca_path, ("-grpc-ca-file", "-grpc-ca-path")
    ) or trust.read_authorities(
        client.settings.ca_file, client.settings.ca_path, ("-ca-file", "-ca-path")
    )
    return "".join(bundles)
