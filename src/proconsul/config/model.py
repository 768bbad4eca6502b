"""The settings of a started agent. They are read-only, resolved and validated.

Durations are in seconds (`_s`), and addresses are resolved IP addresses. In a list of addresses, a plain
string is the path of a Unix socket. If Consul has a configuration key for a setting, its name is the same.
Secrets are not in `repr`. `defaults` has the default values.
"""

from __future__ import annotations

from collections.abc import Mapping
from ipaddress import IPv4Address, IPv6Address
from typing import Any, ClassVar

from proconsul.domain.enrolment.auto_config import IntroRules
from proconsul.domain.operator.scheduled_snapshots import SnapshotSchedule
from proconsul.util import defaults
from proconsul.util.address import Address
from proconsul.util.section import Section

ListenAddress = Address | str
"""An address to listen on. A string is the path of a Unix socket."""


class Ports(Section, frozen=True):
    """The port of each listener. -1 means disabled."""

    dns: int
    http: int
    https: int
    grpc: int
    grpc_tls: int
    """From Consul 1.14 and later. `app.secure_ports` uses it."""
    serf_lan: int
    serf_wan: int
    server: int
    sidecar_min_port: int
    sidecar_max_port: int
    expose_min_port: int
    expose_max_port: int


class Addresses(Section, frozen=True):
    """Addresses to listen on, and addresses for others. All are derived from bind, client and advertise."""

    bind: str
    advertise: str
    """The LAN address that others use (an IP address)."""
    advertise_wan: str
    client: tuple[str, ...]
    dns: tuple[Address, ...]
    http: tuple[ListenAddress, ...]
    https: tuple[ListenAddress, ...]
    grpc: tuple[ListenAddress, ...]
    grpc_tls: tuple[ListenAddress, ...]
    rpc_bind: Address
    rpc_advertise: Address
    serf_lan_bind: Address
    serf_lan_advertise: Address
    serf_wan_bind: Address | None
    """None if `ports.serf_wan` is disabled."""
    serf_wan_advertise: Address | None
    tagged: Mapping[str, str]
    """The node's TaggedAddresses: lan, lan_ipv4, wan, wan_ipv4, ..."""


class GossipTuning(Section, frozen=True):
    """`gossip_lan` and `gossip_wan`."""

    gossip_interval_s: float
    gossip_nodes: int
    probe_interval_s: float
    probe_timeout_s: float
    suspicion_mult: int
    retransmit_mult: int


class Encryption(Section, frozen=True):
    """Gossip encryption (`encrypt`, `encrypt_verify_*`)."""

    hidden: ClassVar = frozenset(["key"])
    key: bytes | None
    """16, 24 or 32 bytes, or None without encryption."""
    verify_incoming: bool
    verify_outgoing: bool
    keyring_file: bool
    """True if the keyring is saved in data_dir/serf (the opposite of `disable_keyring_file`)."""


class Tls(Section, frozen=True):
    """The TLS settings between agents, or of the ports for clients and proxies."""

    ca_file: str = ""
    ca_path: str = ""
    cert_file: str = ""
    key_file: str = ""
    verify_incoming: bool = False
    verify_incoming_rpc: bool = False
    verify_incoming_https: bool = False
    verify_outgoing: bool = False
    verify_server_hostname: bool = False
    min_version: str = defaults.TLS_MIN_VERSION
    """tls10, tls11, tls12 or tls13."""
    cipher_suites: str = ""
    prefer_server_cipher_suites: bool = False
    server_name: str = ""

    @property
    def has_ca(self) -> bool:
        return bool(self.ca_file or self.ca_path)

    @property
    def has_certificate(self) -> bool:
        return bool(self.cert_file and self.key_file)

    @property
    def verifies_incoming_rpc(self) -> bool:
        return self.verify_incoming or self.verify_incoming_rpc

    @property
    def verifies_incoming_https(self) -> bool:
        return self.verify_incoming or self.verify_incoming_https


class AgentCaSection(Section, frozen=True):
    """If `enabled`, the servers sign and renew the certificates of agents."""

    enabled: bool = False
    cert_ttl_s: float = defaults.AGENT_CERT_TTL_S


class AuditSink(Section, frozen=True):
    """A file of the audit log. A limit of 0 is none."""

    name: str
    path: str
    mode: int
    rotate_bytes: int
    rotate_duration_s: float
    rotate_max_files: int


class AuditSection(Section, frozen=True):
    """The audit log is on if it has sinks."""

    sinks: tuple[AuditSink, ...] = ()
    rpc_enabled: bool = True


class AutoEncryptSection(Section, frozen=True):
    """Clients with `tls` get their certificates from servers with `allow_tls`."""

    tls: bool = False
    allow_tls: bool = False
    dns_san: tuple[str, ...] = ()
    ip_san: tuple[IPv4Address | IPv6Address, ...] = ()


class AutoConfigSection(Section, frozen=True):
    """Clients with `enabled` get their settings from servers with `rules`."""

    hidden: ClassVar = frozenset(["intro_token"])

    enabled: bool
    intro_token: str
    intro_token_file: str
    server_addresses: tuple[str, ...]
    rules: IntroRules | None


class Connect(Section, frozen=True):
    """`connect`: the service mesh and its certificate authority."""

    hidden: ClassVar = frozenset(["ca_config"])
    enabled: bool
    enable_mesh_gateway_wan_federation: bool
    ca_provider: str
    ca_config: Mapping[str, Any]
    """The keys have Go's names (`PrivateKey`, `LeafCertTTL`, ...)."""


class JoinSection(Section, frozen=True):
    """How the agent finds the members of a pool. There is one for the LAN and one for the WAN."""

    retry_join: tuple[str, ...]
    """Addresses, host names, or `provider=...` strings of go-discover."""
    retry_interval_s: float
    retry_max: int
    """The agent ends after this many attempts. 0 means never."""
    reconnect_timeout_s: float
    """0 means Serf's default of 72 hours."""
    allowed_cidrs: tuple[str, ...]


class RaftSection(Section, frozen=True):
    """Raft's settings. The times are already multiplied by `performance.raft_multiplier`."""

    election_timeout_s: float
    heartbeat_timeout_s: float
    leader_lease_timeout_s: float
    protocol: int
    snapshot_threshold: int
    snapshot_interval_s: float
    trailing_logs: int
    pre_vote: bool


class AutopilotSection(Section, frozen=True):
    cleanup_dead_servers: bool
    last_contact_threshold_s: float
    max_trailing_logs: int
    min_quorum: int
    server_stabilization_time_s: float
    server_health_interval_s: float


class RequestLimitsSection(Section, frozen=True):
    """How many requests a server handles per second. A negative rate means no limit."""

    mode: str
    read_rate: float
    write_rate: float


class Limits(Section, frozen=True):
    http_max_conns_per_client: int
    """0 or less means no limit. The same applies to `rpc_max_conns_per_client`."""
    https_handshake_timeout_s: float
    """Always positive, like `rpc_handshake_timeout_s`, because 0 in a file means the default."""
    rpc_handshake_timeout_s: float
    rpc_client_timeout_s: float
    """0 or less means the default."""
    rpc_rate: float
    """An agent's requests per second. A negative number means no limit, and in a file also 0."""
    rpc_max_burst: int
    rpc_max_conns_per_client: int
    """How many connections one client may have to a server's RPC port."""
    kv_max_value_size: int
    txn_max_req_len: int
    request_limits: RequestLimitsSection


class AclTokens(Section, frozen=True):
    hidden: ClassVar = frozenset(
        ["default", "agent", "agent_master", "master", "replication", "dns", "registration"]
    )
    default: str
    agent: str
    agent_master: str
    master: str
    replication: str
    dns: str
    """The token for DNS questions. If it is empty, the default token is used."""
    registration: str
    """`config_file_service_registration`."""


class Acl(Section, frozen=True):
    hidden: ClassVar = frozenset(["initial_tokens"])
    enabled: bool
    default_policy: str
    default_intention_policy: str
    down_policy: str
    token_ttl_s: float
    policy_ttl_s: float
    role_ttl_s: float
    disabled_ttl_s: float
    enable_key_list_policy: bool
    enable_token_replication: bool
    enable_token_persistence: bool
    tokens: AclTokens
    initial_tokens: dict[str, str]


class Telemetry(Section, frozen=True):
    metrics_prefix: str = defaults.METRICS_PREFIX
    disable_hostname: bool = False
    enable_host_metrics: bool = False
    prometheus_retention_time_s: float = 0.0
    """0 turns the Prometheus format off."""
    filter_default: bool = True
    allowed_prefixes: tuple[str, ...] = ()
    blocked_prefixes: tuple[str, ...] = ()
    statsd_address: str = ""
    statsite_address: str = ""
    dogstatsd_addr: str = ""
    dogstatsd_tags: tuple[str, ...] = ()


class Http(Section, frozen=True):
    """`http_config`, and the times of blocking queries."""

    response_headers: Mapping[str, str]
    block_endpoints: tuple[str, ...]
    allow_write_http_from: tuple[str, ...]
    """CIDRs. An empty tuple allows everyone."""
    use_cache: bool
    default_query_time_s: float
    max_query_time_s: float
    filter_unprintable: bool
    disable_kv_key_validation: bool
    max_header_bytes: int
    read_header_timeout_s: float
    read_timeout_s: float
    write_timeout_s: float
    idle_timeout_s: float
    unix_socket_user: str
    unix_socket_group: str
    unix_socket_mode: str


class Soa(Section, frozen=True):
    refresh: int = defaults.DNS_SOA_REFRESH_S
    retry: int = defaults.DNS_SOA_RETRY_S
    expire: int = defaults.DNS_SOA_EXPIRE_S
    min_ttl: int = 0


class Dns(Section, frozen=True):
    domain: str
    alt_domain: str
    recursors: tuple[str, ...]
    recursor_timeout_s: float
    recursor_strategy: str
    allow_stale: bool
    max_stale_s: float
    a_record_limit: int
    udp_answer_limit: int
    disable_compression: bool
    enable_truncate: bool
    only_passing: bool
    node_ttl_s: float
    service_ttl_s: Mapping[str, float]
    enable_additional_node_meta_txt: bool
    use_cache: bool
    cache_max_age_s: float
    soa: Soa


class Logging(Section, frozen=True):
    level: str
    """TRACE, DEBUG, INFO, WARN or ERROR."""
    json: bool
    file: str
    rotate_bytes: int
    rotate_duration_s: float
    rotate_max_files: int
    """How many old files are kept. 0 means all, and -1 none."""
    syslog_facility: str
    """Empty unless `enable_syslog` is set."""


class CacheSection(Section, frozen=True):
    """`cache`: how often one entry in the agent's cache may be fetched."""

    entry_fetch_rate: float | None
    """Per second. None means no limit."""
    entry_fetch_max_burst: int = 2


class Checks(Section, frozen=True):
    """How the agent runs its own checks."""

    output_max_size: int
    update_interval_s: float
    discard_output: bool
    enable_script_checks: bool
    """True if scripts that were registered over HTTP may run."""
    enable_local_script_checks: bool
    """True if scripts from configuration files may run."""
    use_agent_tls: bool
    deregister_interval_min_s: float = 60.0
    reap_interval_s: float = 30.0


class UiMetrics(Section, frozen=True):
    """`ui_config.metrics_provider` and `ui_config.metrics_proxy`."""

    hidden: ClassVar[frozenset[str]] = frozenset({"add_headers"})

    provider: str = ""
    base_url: str = ""
    """It has no slash at its end. If it is empty, the proxy is off."""
    add_headers: Mapping[str, str] = {}
    """The names are in lower case."""
    path_allowlist: tuple[str, ...] = ()
    """Whole paths on the backend. If it is empty, all paths below `base_url` are allowed."""

    @property
    def has_prometheus(self) -> bool:
        return self.provider == "prometheus" and bool(self.base_url)


class AgentConfig(Section, frozen=True, kw_only=True):
    """All settings of an agent. `config.load.load_config` creates it."""

    hidden: ClassVar = frozenset(["service_definitions", "check_definitions", "watches", "argv"])
    node_name: str
    datacenter: str
    primary_datacenter: str
    """In the primary datacenter, it is the same as `datacenter`."""
    server: bool
    addresses: Addresses
    raft: RaftSection
    gossip_lan: GossipTuning
    gossip_wan: GossipTuning
    ports: Ports
    node_id: str
    """The configured ID. If it is empty, `config.node_id.resolve_node_id` returns the saved one."""
    node_meta: Mapping[str, str]
    locality: Mapping[str, str]
    data_dir: str
    """Empty only in dev mode."""
    dev_mode: bool
    bootstrap: bool
    bootstrap_expect: int
    """How many servers to wait for. 1 has already been converted to `bootstrap`."""
    primary_gateways: tuple[str, ...]
    """Addresses of the primary's gateways, in the same forms as `JoinSection.retry_join`."""
    primary_gateways_interval_s: float
    federation_state_prune_interval_s: float
    """How often the primary checks for federation states of datacenters that have left."""
    join_lan: JoinSection
    join_wan: JoinSection
    rejoin_after_leave: bool
    leave_on_terminate: bool
    skip_leave_on_interrupt: bool
    leave_drain_time_s: float
    rpc_hold_timeout_s: float
    grpc_keepalive_interval_s: float
    grpc_keepalive_timeout_s: float
    """A silent proxy gets a ping after the interval. Without a response, it is disconnected after the
    timeout."""
    rpc_protocol: int
    session_ttl_min_s: float
    ae_interval_s: float = defaults.ANTI_ENTROPY_S
    """The base interval of the agent's anti-entropy."""
    coordinate_update_period_s: float
    sync_coordinate_interval_min_s: float = defaults.COORDINATE_MIN_S
    sync_coordinate_rate_target: float = defaults.COORDINATE_RATE
    disable_coordinates: bool
    discovery_max_stale_s: float
    advertise_reconnect_timeout_s: float
    translate_wan_addrs: bool
    server_rejoin_age_max_s: float
    disable_remote_exec: bool
    use_streaming_backend: bool
    enable_debug: bool
    auto_reload_config: bool
    enable_ui: bool
    ui_content_path: str
    """It begins and ends with a slash."""
    ui_dir: str
    """Files that are served instead of the console. If it is set, so is `enable_ui`."""
    ui_metrics: UiMetrics
    pid_file: str
    tls: Tls
    """TLS between agents."""
    tls_https: Tls
    tls_grpc: Tls
    grpc_tls_is_explicit: bool
    """False if `ports.grpc_tls` has its default. The agent then does without the port if it is taken."""
    encrypt: Encryption
    connect: Connect
    auto_config: AutoConfigSection
    auto_encrypt: AutoEncryptSection
    agent_ca: AgentCaSection
    snapshot_agent: SnapshotSchedule
    audit: AuditSection
    limits: Limits
    acl: Acl
    autopilot: AutopilotSection
    telemetry: Telemetry
    http: Http
    dns: Dns
    log: Logging
    cache: CacheSection
    checks: Checks
    service_definitions: tuple[Mapping[str, Any], ...]
    """Each is a body of `PUT /v1/agent/service/register`, with Go's names and durations like "10s"."""
    check_definitions: tuple[Mapping[str, Any], ...]
    """Each is a body of `PUT /v1/agent/check/register`."""
    watches: tuple[Mapping[str, Any], ...]
    """Parameters for `domain.api.watches.parse_watch`."""
    config_entries: tuple[Any, ...]
    """The first config entries of a new primary datacenter (`domain.mesh.config_entries.kinds`)."""
    central_service_config: bool
    """True if config entries also apply to the proxies that are registered with this agent."""

    argv: tuple[str, ...] = ()
    """The flags of this configuration. A reload passes them to `load.load_config` again."""

    @property
    def domain(self) -> str:
        """The DNS domain without its final dot, as in TLS names and SNI."""
        return self.dns.domain.rstrip(".")

    @property
    def is_primary(self) -> bool:
        return self.datacenter == self.primary_datacenter

    @property
    def federates_through_gateways(self) -> bool:
        return self.connect.enable_mesh_gateway_wan_federation
