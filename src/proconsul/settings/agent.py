"""All settings of an agent: the groups, and the top-level keys that belong to none."""

from collections.abc import Mapping
from pathlib import Path
from typing import Annotated, Any

from proconsul.settings.acl import AclSettings
from proconsul.settings.alerts import AlertSettings
from proconsul.settings.declare import Setting, SettingGroup, derived
from proconsul.settings.dns import Dns
from proconsul.settings.enrolment import AgentCaSection, AutoConfigSection, AutoEncryptSection
from proconsul.settings.gossip import Encryption, LanJoin, LanTuning, WanJoin, WanTuning
from proconsul.settings.http import Http, Ui, UiMetrics, UnixSockets
from proconsul.settings.limits import BlockingLimits, CacheOptions, Limits, Performance
from proconsul.settings.network import (
    Addresses,
    AddressTemplates,
    ListenerTemplates,
    LocalityKeys,
    Ports,
)
from proconsul.settings.raft import AutopilotSection, RaftSection
from proconsul.settings.rules import at_least, between, is_zero, lower_case, not_negative, positive
from proconsul.settings.services import Checks, Connect, PeeringSettings
from proconsul.settings.snapshots import SnapshotSchedule
from proconsul.settings.telemetry import AuditSection, Logging, Telemetry
from proconsul.settings.tls import Tls

Blocks = tuple[Mapping[str, Any], ...]

_PROTOCOL = between(
    2, 3, "Protocol version '{value}' not supported. Must be in range: [2, 3]", "Remove it"
)
_REJOIN_AGE = at_least(6 * 3600, "{key} cannot be less than 6h", "Raise it")


class AgentConfig(SettingGroup, frozen=True):
    """The read-only, resolved and validated settings. `config.load.load_config` creates them.

    Services and checks are bodies of the API's requests to register them, with Go's names and durations like
    "10s". Watches are parameters for `parse_watch`, and config entries are structs of their kind.
    """

    # Topic: Identity
    node_name: str = ""
    """The name of this node. It must be unique in its datacenter. For DNS, use at most 63 letters, digits and
    dashes. Default: the host name."""
    node_id: Annotated[str, Setting(rule=lower_case)] = ""
    """A UUID that identifies the node even after it is renamed. Default: random, saved in the data
    directory."""
    node_meta: Annotated[Mapping[str, str], Setting(reloadable=True)] = {}
    """Labels of this node in the catalog. Queries can select nodes by them."""
    datacenter: Annotated[str, Setting(rule=lower_case)] = "dc1"
    """The name of this agent's datacenter."""
    primary_datacenter: Annotated[str, Setting(deprecated="acl_datacenter")] = ""
    """The datacenter that owns ACLs, config entries and the mesh's root CA. Give all agents of a federation
    the same value. A [promotion](../how-to/runbooks/lost-primary.md#a-planned-change) overrides it. Default:
    the agent's datacenter."""
    server: Annotated[bool, Setting(dev=True, debug="ServerMode")] = False
    """Makes this agent a server, which stores the state and takes part in Raft. Otherwise it is a client."""
    data_dir: str = ""
    """The [directory for the agent's state](ports-files-limits.md#files-in-the-data-directory). It is
    required, except with `-dev`."""
    pid_file: str = ""
    """A file to which the agent writes its process ID."""
    auto_reload_config: Annotated[bool, Setting(debug="")] = False
    """Reloads whenever a configuration file or a certificate changes."""
    locality: Annotated[Mapping[str, str], derived(LocalityKeys, debug="{}")] = {}
    dev_mode: Annotated[bool, derived(debug="{}")] = False
    argv: Annotated[tuple[str, ...], derived(secret=True)] = ()
    """The flags of this configuration. A reload passes them to `load_config` again."""

    # Topic: Network
    addresses: Annotated[Addresses, derived(AddressTemplates, ListenerTemplates)] = Addresses()
    translate_wan_addrs: bool = False
    """HTTP and DNS give the WAN addresses of nodes and services in other datacenters."""
    ports: Ports = Ports()
    grpc_tls_is_explicit: Annotated[bool, derived()] = False
    """False if `ports.grpc_tls` has its default. The agent then does without the port if it is taken."""
    verify_incoming_is_explicit: Annotated[bool, Setting("", debug="", reloadable=True)] = False
    """True if a source sets `verify_incoming` for the server port, even to false."""
    peering_port: Annotated[int, derived()] = 0
    """The port on which this server accepts cluster peers, or 0. It is `ports.grpc_tls` or its default."""
    limits: Limits = Limits()
    performance: Performance = Performance()

    # Topic: Gossip
    encrypt: Encryption = Encryption()
    gossip_lan: LanTuning = LanTuning()
    gossip_wan: WanTuning = WanTuning()
    disable_coordinates: bool = False
    """Stops reporting network coordinates, which `rtt` and sorting by distance need."""
    coordinate_update_period_s: Annotated[float, derived(debug="Consul{}")] = 5.0
    sync_coordinate_interval_min_s: Annotated[float, derived(debug="{}")] = 15.0
    sync_coordinate_rate_target: Annotated[float, derived(debug="{}")] = 64.0
    rpc_protocol: Annotated[int, Setting("protocol", default_if=is_zero, rule=_PROTOCOL)] = 2
    """The version of Consul's protocol that the agent announces: 2 or 3."""

    # Topic: Joining and leaving
    join_lan: LanJoin = LanJoin()
    server_rejoin_age_max_s: Annotated[float, Setting(rule=_REJOIN_AGE)] = 7 * 24 * 3600.0
    """A server that was down for longer does not start, unless its site is often offline. At least 6h. With
    the managed CA, there is no limit unless this is set."""
    limits_rejoin_age: Annotated[bool, derived()] = True
    rejoin_after_leave: bool = False
    """After a graceful leave, the next start still contacts the former members."""
    leave_on_terminate: Annotated[bool, Setting(debug="LeaveOnTerm")] = True
    """On SIGTERM, the agent leaves the cluster before it exits. Otherwise it appears as failed. Unless this
    is set, a client whose proxies still run leaves only if it does not return within about 30 s. Default:
    true on clients, false on servers."""
    may_postpone_leave: Annotated[bool, derived()] = True
    """False if `leave_on_terminate` is explicitly true."""
    skip_leave_on_interrupt: Annotated[bool, Setting(debug="SkipLeaveOnInt")] = False
    """On SIGINT, the agent exits without leaving the cluster. Default: false on clients, true on servers."""
    advertise_reconnect_timeout_s: float = 0.0
    """How long the other agents remember this client after it has failed or left. Shorten it for machines
    that never return. Default: their `reconnect_timeout`."""

    # Topic: Federation
    primary_gateways: Annotated[tuple[str, ...], Setting(debug="", reloadable=True)] = ()
    """In a secondary: the primary's mesh gateways as `host:port`, DNS names or cloud queries. They are used
    for the first contact, and when no known gateway works."""
    primary_gateways_interval_s: float = 30.0
    """How often `primary_gateways` is looked up again while it is needed."""
    http_proxy_file: Annotated[str, Setting(debug="")] = ""
    """The absolute path of a file with `http://USER:PASSWORD@HOST:PORT`. This server and this agent's mesh
    gateway then reach the gateways of other datacenters only through that proxy, which resolves their names.
    Both read the file for each connection. `setup -http-proxy` sets it. Consul lacks this setting."""
    federation_state_prune_interval_s: Annotated[
        float, Setting(rule=positive("Remove it: 1h is the default"), debug="")
    ] = 3600.0
    """How often the primary deletes the gateway lists of datacenters that left. Consul lacks this setting."""
    join_wan: WanJoin = WanJoin()

    # Topic: Servers and Raft
    bootstrap_expect: Annotated[int, Setting(rule=not_negative("Give the number of servers"))] = 0
    """A new datacenter elects its first leader once this many servers have joined. Give all servers the same
    value. Three servers survive the loss of one, and five the loss of two."""
    bootstrap: bool = False
    """Lets this server start a cluster alone. Two servers with this setting start two clusters."""
    read_replica: Annotated[bool, Setting(alias="non_voting_server", debug="NonVotingServer")] = (
        False
    )
    """Makes this server a read replica. It gets no vote, and clients prefer it for stale reads, DNS and
    proxies. It does not count for `bootstrap_expect`."""
    raft: RaftSection = RaftSection()
    autopilot: AutopilotSection = AutopilotSection()
    snapshot_agent: Annotated[SnapshotSchedule, derived(SnapshotSchedule)] = SnapshotSchedule()
    session_ttl_min_s: float = 0.0
    """The shortest TTL that a session may have. Default: 10 seconds."""

    # Topic: Security
    acl: AclSettings = AclSettings()
    tls: Tls = Tls()
    """TLS between agents."""
    tls_https: Annotated[Tls, derived()] = Tls()
    tls_grpc: Annotated[Tls, derived()] = Tls()
    agent_ca: AgentCaSection = AgentCaSection()
    auto_config: AutoConfigSection = AutoConfigSection()
    auto_encrypt: AutoEncryptSection = AutoEncryptSection()

    # Topic: Logging
    log: Logging = Logging()
    audit: AuditSection = AuditSection()
    telemetry: Telemetry = Telemetry()
    alerts: AlertSettings = AlertSettings()
    enable_debug: Annotated[bool, Setting(dev=True, reloadable=True)] = False
    """Serves profiles at `/debug/pprof/` without ACLs. With ACLs, they are always available to
    `operator:read`."""

    # Topic: Services and checks
    service_definitions: Annotated[
        Blocks, Setting("services", debug="", reloadable=True, secret=True)
    ] = ()
    """The [services](services.md#service) to register. Each may also be a block named `service`."""
    check_definitions: Annotated[
        Blocks, Setting("checks", debug="", reloadable=True, secret=True)
    ] = ()
    """The [checks](services.md#check) to run. Each may also be a block named `check`."""
    watches: Annotated[Blocks, Setting(debug="", reloadable=True, secret=True)] = ()
    """[Watches](#watches): commands or URLs that are called when data changes."""
    checks: Checks = Checks()
    connect: Connect = Connect()
    peering: PeeringSettings = PeeringSettings()
    config_entries: Annotated[
        tuple[Any, ...], Setting("config_entries.bootstrap", written_as=Blocks, debug="")
    ] = ()
    """[Config entries](config-entries.md) that the primary's leader creates unless they exist."""
    enable_central_service_config: bool = True
    """Merges `proxy-defaults` and `service-defaults` into the proxies of this agent."""
    disable_remote_exec: bool = True
    """Ignores the commands of `proconsul exec`."""
    ae_interval_s: Annotated[float, derived(debug="AEInterval")] = 60.0
    """The base interval of the agent's anti-entropy."""

    # Topic: Queries
    blocking: BlockingLimits = BlockingLimits()
    discovery_max_stale_s: float = 0.0
    """If positive, any server may answer reads of `/v1/catalog` and `/v1/health` by default, unless its data
    is older than this."""
    use_streaming_backend: Annotated[bool, Setting(debug="")] = True
    """A client answers reads of service health from [materialized
    views](ports-files-limits.md#views-on-client-agents)."""
    disable_kv_key_validation: bool = False
    """Lets `PUT /v1/kv/` write keys that have `..` as a segment, or begin or end with a space."""
    disable_http_unprintable_char_filter: bool = False
    """Accepts unprintable characters in the paths of requests, for example to delete such a key."""
    cache: CacheOptions = CacheOptions()
    dns: Dns = Dns()
    http: Http = Http()
    unix_sockets: UnixSockets = UnixSockets()
    ui: Ui = Ui()
    ui_metrics: UiMetrics = UiMetrics()

    @property
    def domain(self) -> str:
        """The DNS domain without its final dot, as in TLS names and SNI."""
        return self.dns.domain.rstrip(".")

    @property
    def data_path(self) -> Path | None:
        """The data directory. Only `-dev` may have none."""
        return Path(self.data_dir) if self.data_dir else None

    @property
    def is_primary(self) -> bool:
        """True if the files name this datacenter as the primary. Only `Identity` follows a promotion."""
        return self.datacenter == self.primary_datacenter

    @property
    def federates_through_gateways(self) -> bool:
        return self.connect.enable_mesh_gateway_wan_federation
