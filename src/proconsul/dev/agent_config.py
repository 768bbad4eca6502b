"""The configuration file of each agent of a world, with TLS and gossip encryption."""

import json
from collections.abc import Mapping, Sequence
from pathlib import Path

from proconsul.dev.network import HostPorts
from proconsul.dev.pki import Pki
from proconsul.dev.spec import GATEWAY_PORT, AclSpec, Host, Software, WorldSpec

CURRENT_CONSUL_CONFIG: Mapping[str, object] = {
    "disable_update_check": True,
    "limits": {"rpc_handshake_timeout": "1h"},
}
"""A server of Consul 2.0.4 closes an RPC stream that is idle for `rpc_handshake_timeout`, by default 5 s.
Consul's own agents then fail their next write with EOF."""


def agent_config(
    spec: WorldSpec, host: Host, hosts: Sequence[Host], ports: HostPorts, pki: Pki, data: Path
) -> Mapping[str, object]:
    """Returns the configuration as JSON values. `hosts` are all hosts of the world, for joining."""
    servers = [h for h in hosts if h.is_server and h.datacenter.name == host.datacenter.name]
    # With certificates, today's Consul serves plain gRPC only if this port is named. 1.8 rejects the key.
    current = Software.CURRENT_CONSUL in {host.software, host.datacenter.software}
    no_grpc_tls = {"grpc_tls": -1} if current else {}
    config: dict[str, object] = {
        "datacenter": host.datacenter.name,
        "primary_datacenter": spec.primary.name,
        "node_name": host.name,
        "server": host.is_server,
        "data_dir": str(data),
        "log_level": spec.log_level,
        "bind_addr": ports.bind,
        "advertise_addr": host.lan,
        "client_addr": ports.http[0],
        "addresses": {"http": ports.http[0], "grpc": ports.grpc[0]},
        "ports": {"http": ports.http[1], "grpc": ports.grpc[1], "dns": -1, **no_grpc_tls},
        "retry_join": [server.lan for server in servers if server is not host],
        "retry_interval": "1s",
        "leave_on_terminate": False,
        "disable_update_check": True,
        "encrypt": pki.gossip_key,
        "encrypt_verify_incoming": True,
        "encrypt_verify_outgoing": True,
        **_tls(spec, host, pki, data),
    }
    if host.is_server:
        config |= _server(spec, host, hosts)
        if host.number <= host.datacenter.servers:
            # Servers that are added later must not bootstrap, but join the existing Raft cluster.
            config["bootstrap_expect"] = host.datacenter.servers
    if spec.acl is not None:
        config["acl"] = _acl(spec.acl, host)
    if host.software is Software.CURRENT_CONSUL:
        config |= CURRENT_CONSUL_CONFIG
    config |= {**spec.agent_config, **host.datacenter.agent_config}
    return {key: value for key, value in config.items() if value is not None}


def _tls(spec: WorldSpec, host: Host, pki: Pki, data: Path) -> Mapping[str, object]:
    if spec.managed_ca:
        pki.enrol(host, data, spec.datacenters[0].name)
        return {"agent_ca": {"enabled": True}}
    keys = pki.keys(host)
    return {
        "ca_file": str(keys.ca),
        "cert_file": str(keys.certificate),
        "key_file": str(keys.key),
        "verify_incoming": True,
        "verify_outgoing": True,
        "verify_server_hostname": True,
    }


def _server(spec: WorldSpec, host: Host, hosts: Sequence[Host]) -> Mapping[str, object]:
    federated = len(spec.datacenters) > 1
    gateways = federated and host.datacenter.gateways > 0
    config: dict[str, object] = {
        "advertise_addr_wan": host.wan,
        "connect": {"enabled": True, "enable_mesh_gateway_wan_federation": gateways},
        "performance": {"raft_multiplier": 1},
    }
    if federated and not gateways:
        others = [h.wan for h in hosts if h.is_server and h.dc_number != host.dc_number]
        config |= {"retry_join_wan": others, "retry_interval_wan": "1s"}
    elif not host.is_primary:
        config["primary_gateways"] = primary_gateways(spec, hosts)
    return config


def _acl(acl: AclSpec, host: Host) -> Mapping[str, object]:
    tokens = {"agent": acl.agent}
    if acl.open_reads:
        tokens["default"] = acl.agent
    if host.is_server:
        tokens["replication"] = acl.replication
        if host.is_primary:
            tokens["master"] = acl.master
    return {
        "enabled": True,
        "default_policy": "deny",
        "down_policy": "extend-cache",
        "enable_token_replication": host.is_server,
        "tokens": tokens,
    }


def primary_gateways(spec: WorldSpec, hosts: Sequence[Host]) -> list[str]:
    """Returns the primary's gateways, as the servers of secondaries need them in their configuration."""
    if spec.primary_gateway_name:
        return [f"{spec.primary_gateway_name}:{GATEWAY_PORT}"]
    return [f"{h.wan}:{GATEWAY_PORT}" for h in hosts if h.is_primary and h.is_gateway]


def write_config(path: Path, config: Mapping[str, object]) -> None:
    """Writes the file. Only its owner may read it, since it contains the gossip key."""
    path.touch(mode=0o600)
    path.write_text(json.dumps(config, indent=2, default=str) + "\n", encoding="utf-8")
