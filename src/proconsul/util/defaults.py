"""Well-known names, ports and times that agents and commands share. Settings are in `proconsul.settings`."""

PROMETHEUS_PATH = "/v1/agent/metrics?format=prometheus"
DATACENTER = "dc1"
DOMAIN = "consul"

TOKEN_ANONYMOUS_ID = "00000000-0000-0000-0000-000000000002"  # an accessor ID, not a secret
ANONYMOUS_SECRET = "anonymous"
"""The secret of the token that applies to requests without one."""

QUERY_RETRY_S = 2.0
"""The longest delay before an agent repeats a failed blocking query. Its data is stale in the meantime."""

AGENT_USER = "proconsul"
MANAGEMENT_TOKEN_FILE = "tokens/management"
"""In the configuration directory."""
RECOVERY_TOKEN_FILE = "tokens/recovery"
"""In the configuration directory. Its token gives access to this agent only, and needs no server."""
BACKUP_DIRECTORY = "/var/backups/proconsul"
CONFIG_DIRECTORY = "/etc/proconsul"
BOOTSTRAP_ONCE_FILE = "bootstrap-once"
"""A server that finds this file in its data directory starts a cluster unless it has one, and deletes it."""

HTTP_PORT = 8500
EDGE_HTTP_PORT = 80
EDGE_HTTPS_PORT = 443
SSH_PORT = 2222
GRPC_PORT = 8502
"""Agents open it by default only with `-dev`."""

STATUS_S = 8.0
"""The time limit for the probes of one datacenter."""
STATUS_CONCURRENCY = 32
"""The most datacenters that are probed at a time. Each dials back, and a server limits its connections."""

# With `agent_ca.enabled`: the roots, and the certificate with its key, relative to the data directory.
AGENT_CA_FILE = "tls/ca.pem"
AGENT_CERT_FILE = "tls/agent.pem"
DEVICE_ADDRESSES_FILE = "device-addresses"
"""In the data directory. The agent lists its declared devices there, for the firewall."""

SPLICER_KEY = "splicer"
"""This key in the metadata of an Envoy's node has the directory of its splicer (docs/design/tunnels.md)."""
ADMIN_PORT_KEY = "x-proconsul-admin-port"
"""The gRPC header in which an Envoy reports the port of its admin interface."""
DNS_LOOKUP_KINDS = frozenset({"service", "connect", "ingress", "node", "query", "addr", "virtual"})
"""The labels that say what a name in DNS looks up."""
IS_A_GROUP = "is a group of datacenters"
"""By these words, `GroupNameError` is recognised in the message of an agent."""
GATEWAY_PORT = 8443
