"""The defaults that both the configuration and the settings of a part need.

They follow Consul's `agent/config/default.go`. They are in the lowest folder so that every part can import
them. Defaults that only the configuration needs are in `config.defaults`.
"""

from __future__ import annotations

DOMAIN = "consul"
TLS_MIN_VERSION = "tls12"
METRICS_PREFIX = "consul"
SYSLOG_FACILITY = "LOCAL0"

TOKEN_ANONYMOUS_ID = "00000000-0000-0000-0000-000000000002"  # an accessor ID, not a secret
ANONYMOUS_SECRET = "anonymous"
"""The secret of the token that applies to requests without one."""
ACL_DEFAULT_POLICY = "allow"
ACL_DOWN_POLICY = "extend-cache"
ACL_TOKEN_TTL_S = 30.0
ACL_POLICY_TTL_S = 30.0
ACL_ROLE_TTL_S = 30.0
ACL_DISABLED_TTL_S = 120.0

HANDSHAKE_S = 5.0
RPC_HOLD_S = 7.0
RPC_CONNS_PER_CLIENT_MAX = 100
HTTP_HEADER_BYTES_MAX = 64 * 1024
HTTP_HEADER_TIMEOUT_S = 10.0
HTTP_TRANSFER_TIMEOUT_S = 60.0
HTTP_IDLE_TIMEOUT_S = 300.0
HTTP_CONNS_PER_CLIENT_MAX = 200
QUERY_S = 300.0
QUERY_MAX_S = 600.0
QUERY_RETRY_S = 2.0
"""The longest delay before an agent repeats a failed blocking query. Its data is stale in the meantime."""
KV_VALUE_BYTES_MAX = 512 * 1024
GRPC_KEEPALIVE_INTERVAL_S = 30.0
GRPC_KEEPALIVE_TIMEOUT_S = 20.0

CONFIG_DIRECTORY = "/etc/proconsul"
BOOTSTRAP_ONCE_FILE = "bootstrap-once"
"""A server that finds this file in its data directory starts a cluster unless it has one, and deletes it."""
LEAVE_DRAIN_S = 5.0
SESSION_TTL_MIN_S = 10.0
FEDERATION_PRUNE_S = 3600.0
COORDINATE_UPDATE_S = 5.0
COORDINATE_MIN_S = 15.0
COORDINATE_RATE = 64.0

ANTI_ENTROPY_S = 60.0
CHECK_UPDATE_INTERVAL_S = 300.0
CHECK_OUTPUT_MAX = 4096
HTTP_PORT = 8500
GRPC_PORT = 8502
"""Agents open it by default only with `-dev`."""
GRPC_TLS_PORT = 8503
SIDECAR_PORT_MIN = 21000
SIDECAR_PORT_MAX = 21255
EXPOSE_PORT_MIN = 21500
EXPOSE_PORT_MAX = 21755

DNS_RECURSOR_TIMEOUT_S = 2.0
DNS_UDP_ANSWER_LIMIT = 3
DNS_STALE_MAX_S = 87600 * 3600.0
DNS_SOA_REFRESH_S = 3600
DNS_SOA_RETRY_S = 600
DNS_SOA_EXPIRE_S = 86400

RAFT_ELECTION_S = 1.0
RAFT_HEARTBEAT_S = 1.0
RAFT_LEADER_LEASE_S = 0.5
RAFT_SNAPSHOT_INTERVAL_S = 30.0
RAFT_SNAPSHOT_THRESHOLD = 16384
RAFT_TRAILING_LOGS = 10240
STATUS_S = 8.0
"""The time limit of a whole report about the federation."""

AGENT_CERT_TTL_S = 30 * 24 * 3600.0
AGENT_CA_FILE, AGENT_CERT_FILE = "tls/ca.pem", "tls/agent.pem"
"""With `agent_ca.enabled`: the roots, and the certificate with its key, relative to the data directory."""
