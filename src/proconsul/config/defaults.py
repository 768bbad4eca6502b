"""Consul's default settings (`agent/config/default.go`), and those of -dev. Durations are in seconds."""

from __future__ import annotations

from proconsul.config.decode import Tree
from proconsul.config.sources import ConfigSource
from proconsul.domain.operator.types import DEFAULT_AUTOPILOT
from proconsul.util import defaults

RAFT_TIMEOUTS_S = {
    "election": defaults.RAFT_ELECTION_S,
    "heartbeat": defaults.RAFT_HEARTBEAT_S,
    "leader_lease": defaults.RAFT_LEADER_LEASE_S,
}
"""The defaults of hashicorp/raft, before they are multiplied by `performance.raft_multiplier`."""

DEV_RAFT_TIMEOUTS_S = {"election": 0.052, "heartbeat": 0.035, "leader_lease": 0.020}

MAX_RAFT_MULTIPLIER = 10


def default_source() -> ConfigSource:
    """Returns the default settings of every agent."""
    gossip = {"gossip_nodes": 3, "retransmit_mult": 4}
    tree: Tree = {
        "acl": {
            "default_policy": defaults.ACL_DEFAULT_POLICY,
            "down_policy": defaults.ACL_DOWN_POLICY,
            "token_ttl": defaults.ACL_TOKEN_TTL_S,
            "policy_ttl": defaults.ACL_POLICY_TTL_S,
            "role_ttl": defaults.ACL_ROLE_TTL_S,
            "disabled_ttl": defaults.ACL_DISABLED_TTL_S,
        },
        "bind_addr": "0.0.0.0",
        "check_output_max_size": defaults.CHECK_OUTPUT_MAX,
        "check_update_interval": defaults.CHECK_UPDATE_INTERVAL_S,
        "client_addr": "127.0.0.1",
        "connect": {"enabled": True},
        "datacenter": "dc1",
        "default_query_time": defaults.QUERY_S,
        "disable_remote_exec": True,
        "use_streaming_backend": True,
        "domain": f"{defaults.DOMAIN}.",
        "federation_state_prune_interval": defaults.FEDERATION_PRUNE_S,
        "enable_central_service_config": True,
        "encrypt_verify_incoming": True,
        "encrypt_verify_outgoing": True,
        "log_level": "INFO",
        "max_query_time": defaults.QUERY_MAX_S,
        "primary_gateways_interval": 30.0,
        "protocol": 2,
        "raft_protocol": 3,
        "raft_snapshot_interval": defaults.RAFT_SNAPSHOT_INTERVAL_S,
        "raft_snapshot_threshold": defaults.RAFT_SNAPSHOT_THRESHOLD,
        "raft_trailing_logs": defaults.RAFT_TRAILING_LOGS,
        "retry_interval": 30.0,
        "retry_interval_wan": 30.0,
        "server": False,
        "server_rejoin_age_max": 7 * 24 * 3600.0,
        "syslog_facility": defaults.SYSLOG_FACILITY,
        "tls_min_version": defaults.TLS_MIN_VERSION,
        "autopilot": {
            "cleanup_dead_servers": DEFAULT_AUTOPILOT.cleanup_dead_servers,
            "last_contact_threshold": DEFAULT_AUTOPILOT.last_contact_threshold_ns / 1e9,
            "max_trailing_logs": DEFAULT_AUTOPILOT.max_trailing_logs,
            "server_stabilization_time": DEFAULT_AUTOPILOT.server_stabilization_time_ns / 1e9,
        },
        "gossip_lan": {
            **gossip,
            "gossip_interval": 0.2,
            "probe_interval": 1.0,
            "probe_timeout": 0.5,
            "suspicion_mult": 4,
        },
        "gossip_wan": {
            **gossip,
            "gossip_interval": 0.5,
            "probe_interval": 5.0,
            "probe_timeout": 3.0,
            "suspicion_mult": 6,
        },
        "dns_config": {
            "allow_stale": True,
            "a_record_limit": 0,
            "udp_answer_limit": defaults.DNS_UDP_ANSWER_LIMIT,
            "max_stale": defaults.DNS_STALE_MAX_S,
            "recursor_strategy": "sequential",
            "recursor_timeout": defaults.DNS_RECURSOR_TIMEOUT_S,
        },
        "http_config": {
            "max_header_bytes": defaults.HTTP_HEADER_BYTES_MAX,
            "read_header_timeout": defaults.HTTP_HEADER_TIMEOUT_S,
            "read_timeout": defaults.HTTP_TRANSFER_TIMEOUT_S,
            "write_timeout": defaults.HTTP_TRANSFER_TIMEOUT_S,
            "idle_timeout": defaults.HTTP_IDLE_TIMEOUT_S,
        },
        "limits": {
            "http_max_conns_per_client": defaults.HTTP_CONNS_PER_CLIENT_MAX,
            "https_handshake_timeout": defaults.HANDSHAKE_S,
            "rpc_handshake_timeout": defaults.HANDSHAKE_S,
            "rpc_rate": -1.0,
            "rpc_max_burst": 1000,
            "rpc_max_conns_per_client": defaults.RPC_CONNS_PER_CLIENT_MAX,
            "kv_max_value_size": defaults.KV_VALUE_BYTES_MAX,
            "txn_max_req_len": defaults.KV_VALUE_BYTES_MAX,
            "request_limits": {"mode": "disabled", "read_rate": -1.0, "write_rate": -1.0},
        },
        "performance": {
            "leave_drain_time": defaults.LEAVE_DRAIN_S,
            "raft_multiplier": 5,
            "rpc_hold_timeout": defaults.RPC_HOLD_S,
            "grpc_keepalive_interval": defaults.GRPC_KEEPALIVE_INTERVAL_S,
            "grpc_keepalive_timeout": defaults.GRPC_KEEPALIVE_TIMEOUT_S,
        },
        "ports": {
            "dns": 8600,
            "http": defaults.HTTP_PORT,
            "https": -1,
            "grpc": -1,
            "grpc_tls": -1,
            "serf_lan": 8301,
            "serf_wan": 8302,
            "server": 8300,
            "proxy_min_port": 20000,
            "proxy_max_port": 20255,
            "sidecar_min_port": defaults.SIDECAR_PORT_MIN,
            "sidecar_max_port": defaults.SIDECAR_PORT_MAX,
            "expose_min_port": defaults.EXPOSE_PORT_MIN,
            "expose_max_port": defaults.EXPOSE_PORT_MAX,
        },
        "telemetry": {"metrics_prefix": defaults.METRICS_PREFIX, "filter_default": True},
    }
    return ConfigSource("", tree)


def dev_source() -> ConfigSource:
    """Returns the settings with which -dev replaces some defaults."""
    gossip = {
        "gossip_interval": 0.1, "probe_interval": 0.1, "probe_timeout": 0.1, "suspicion_mult": 3,
    }  # fmt: skip
    tree: Tree = {
        "bind_addr": "127.0.0.1",
        "disable_keyring_file": True,
        "enable_debug": True,
        "log_level": "DEBUG",
        "server": True,
        "gossip_lan": dict(gossip),
        "gossip_wan": dict(gossip),
        "performance": {"raft_multiplier": 1},
        "ports": {"grpc": defaults.GRPC_PORT},
    }
    return ConfigSource("the defaults of -dev", tree)
