"""The settings of a server. `app` fills them from the configuration of the agent."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, ClassVar

from msgspec import field

from proconsul.acl.settings import AclSettings
from proconsul.cluster.identity import Identity
from proconsul.cluster.pools import GossipSettings
from proconsul.domain.enrolment.auto_config import IntroRules
from proconsul.domain.operator.scheduled_snapshots import SnapshotSchedule
from proconsul.domain.operator.types import DEFAULT_AUTOPILOT, AutopilotConfig
from proconsul.net.tls_config import TlsConfig
from proconsul.raft.core.types import Config as RaftConfig
from proconsul.rpc.limits import Rates
from proconsul.util import defaults
from proconsul.util.address import Address
from proconsul.util.section import Section

if TYPE_CHECKING:
    from proconsul.domain.mesh.config_entries.kinds import ConfigEntry


class ServerConfig(Section, frozen=True):
    """Durations are in seconds."""

    hidden: ClassVar = frozenset(["ca_config"])

    identity: Identity
    lan: GossipSettings
    wan: GossipSettings | None
    rpc_bind: Address
    rpc_advertise: Address
    data_dir: Path | None
    """None keeps the whole state in memory (dev mode)."""
    tls: TlsConfig = field(default_factory=TlsConfig)
    raft: RaftConfig = field(default_factory=RaftConfig)
    bootstrap: bool = False
    bootstrap_expect: int = 0
    rejoin_after_leave: bool = False
    leave_drain_s: float = defaults.LEAVE_DRAIN_S
    rpc_hold_s: float = defaults.RPC_HOLD_S
    rpc_handshake_s: float = defaults.HANDSHAKE_S
    rpc_max_conns_per_client: int = defaults.RPC_CONNS_PER_CLIENT_MAX
    request_limits: Rates = field(default_factory=Rates)
    value_bytes_max: int = defaults.KV_VALUE_BYTES_MAX
    """The larger of `limits.kv_max_value_size` and `limits.txn_max_req_len`."""
    default_query_s: float = defaults.QUERY_S
    max_query_s: float = defaults.QUERY_MAX_S
    session_ttl_min_s: float = defaults.SESSION_TTL_MIN_S
    reconcile_s: float = 60.0
    coordinate_update_s: float = defaults.COORDINATE_UPDATE_S
    autopilot: AutopilotConfig = DEFAULT_AUTOPILOT
    connect_enabled: bool = False
    ca_provider: str = "consul"
    ca_config: Mapping[str, Any] = field(default_factory=dict)
    """`connect.ca_config`: the first settings of a new mesh CA."""
    auto_encrypt: bool = False
    """`auto_encrypt.allow_tls`: clients may get their certificates from the mesh CA."""
    auto_config: IntroRules | None = None
    """If set, clients may get their settings and certificates with a JWT."""
    agent_ca: bool = False
    """`agent_ca.enabled`: the servers sign the certificates of agents. It needs `data_dir`."""
    agent_cert_ttl_s: float = defaults.AGENT_CERT_TTL_S
    snapshot_schedule: SnapshotSchedule = field(default_factory=SnapshotSchedule)
    mesh_gateway_federation: bool = False
    federation_anti_entropy: bool = True
    federation_prune_s: float = defaults.FEDERATION_PRUNE_S
    config_entries: Sequence[ConfigEntry] = ()
    """The config entries that a new primary datacenter gets."""
    acl: AclSettings = field(default_factory=AclSettings)
    replication_token: Callable[[], str] = lambda: ""
    extra_tags: Mapping[str, str] = field(default_factory=dict)
