"""Finds out where Envoy reaches the agent's gRPC service, whether it speaks TLS, and which CAs it trusts."""

from __future__ import annotations

import os
import sys

from proconsul.cli.command import err
from proconsul.client import ApiError, Client
from proconsul.config.goflags import Flag, Parsed, string_flag
from proconsul.mesh.envoy_process.bootstrap import AgentAddress, resolved
from proconsul.net import trust
from proconsul.util.command_errors import CommandError
from proconsul.util.defaults import GRPC_PORT


def grpc_flags() -> tuple[Flag, ...]:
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


def find_grpc_address(flags: Parsed, agent: Client) -> AgentAddress:
    """Returns the address in the flags, or else the one that the agent reports."""
    address = str(flags["grpc-addr"]) or _served_address(agent)
    scheme, separator, rest = address.partition("://")
    if separator and scheme == "unix":
        return AgentAddress(socket_path=rest, tls=_socket_has_tls(flags, agent))
    host, port = resolved(rest if separator else address, "-grpc-addr")
    tls = scheme.lower() == "https" if separator else _port_has_tls(flags, agent, port)
    return AgentAddress(host, port, tls=tls)


def _port_has_tls(flags: Parsed, agent: Client, port: int) -> bool:
    """HTTPS alone does not imply TLS for gRPC, except with an agent of Consul 1.8."""
    if agent.settings.scheme != "https" or flags["no-central-config"]:
        return False
    try:
        ports = _ports(agent)
    except ApiError:
        return False
    return port in ports.values() and port != ports.get("http://")


def _socket_has_tls(flags: Parsed, agent: Client) -> bool:
    """Nomad forwards its socket to the TLS port if it uses HTTPS itself, unless it is given a port."""
    if flags["grpc-ca-file"] or flags["grpc-ca-path"]:
        return True
    if agent.settings.scheme != "https":
        return False
    try:
        return bool(flags["no-central-config"]) or next(iter(_ports(agent)), "") != "http://"
    except ApiError:  # the token of a service may not read the agent
        return True


def _served_address(agent: Client) -> str:
    """The agent serves gRPC on the same host as HTTP, which may not be 127.0.0.1."""
    host = "" if agent.settings.scheme == "unix" else agent.settings.address.rpartition(":")[0]
    try:
        ports = _ports(agent)
    except ApiError as error:
        err(f"==> Error connecting to Consul agent: {error}")
        sys.stderr.write(f"    Defaulting to grpc port = {GRPC_PORT}\n")
        ports = {"http://": GRPC_PORT}
    if not ports:
        raise CommandError("agent has grpc disabled: set its ports.grpc or ports.grpc_tls")
    scheme, port = next(iter(ports.items()))
    return f"{scheme}{host or 'localhost'}:{port}"


def _ports(agent: Client) -> dict[str, int]:
    """Returns the agent's gRPC ports by scheme, the best first. Consul 1.8 reports no scheme."""
    about = agent.get("/v1/agent/self") or {}
    xds = (about.get("xDS") or {}).get("Ports") or {}
    ports = {
        "https://": xds.get("TLS"),
        "http://": xds.get("Plaintext"),
        "": (about.get("DebugConfig") or {}).get("GRPCPort"),
    }
    return {scheme: int(port) for scheme, port in ports.items() if port and int(port) > 0}


def read_agent_authorities(flags: Parsed, agent: Client) -> str:
    """Returns the CAs, as PEM text, that verify the agent's certificate. It warns if there are none."""
    bundles = trust.read_authorities(
        flags["grpc-ca-file"], flags["grpc-ca-path"], ("-grpc-ca-file", "-grpc-ca-path")
    ) or trust.read_authorities(
        agent.settings.ca_file, agent.settings.ca_path, ("-ca-file", "-ca-path")
    )
    if not bundles:
        sys.stderr.write(
            "==> Envoy will send its token without verifying the agent's certificate: give the"
            " agent's CA by -ca-file or CONSUL_CACERT\n"
        )
    return "".join(bundles)
