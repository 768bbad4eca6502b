"""Settings of an agent and of a client core. `app.build` fills them from the configuration."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any, ClassVar

from msgspec import Struct, field

from proconsul.acl.settings import AclSettings
from proconsul.agent.checks.probes import AgentTls
from proconsul.cluster.identity import Identity
from proconsul.cluster.pools import GossipSettings
from proconsul.domain.catalog.types import Locality
from proconsul.reads.agent_cache.cache import CacheOptions
from proconsul.rpc.blocking import BlockingLimits
from proconsul.util import defaults
from proconsul.util.section import Section


class AgentSettings(Section, frozen=True):
    """Durations in seconds."""

    hidden: ClassVar = frozenset(["shown"])

    identity: Identity
    is_server: bool
    address: str
    """The node's LAN address in the catalog."""
    tagged_addresses: Mapping[str, str] = field(default_factory=dict)
    node_meta: Mapping[str, str] = field(default_factory=dict)
    locality: Locality | None = None
    data_dir: Path | None = None
    grpc_port: int = -1
    grpc_tls_port: int = -1
    anti_entropy_s: float = defaults.ANTI_ENTROPY_S
    check_update_interval_s: float = defaults.CHECK_UPDATE_INTERVAL_S
    check_output_max: int = defaults.CHECK_OUTPUT_MAX
    discard_check_output: bool = False
    remote_scripts: bool = False
    """Checks that are registered over HTTP may run scripts."""
    local_scripts: bool = False
    """Checks in the configuration may run scripts."""
    sidecar_ports: tuple[int, int] = (defaults.SIDECAR_PORT_MIN, defaults.SIDECAR_PORT_MAX)
    """The first and last port for sidecars whose definition names none."""
    expose_ports: tuple[int, int] = (defaults.EXPOSE_PORT_MIN, defaults.EXPOSE_PORT_MAX)
    """The first and last port at which sidecars accept the agent's checks."""
    check_tls: AgentTls | None = None
    deregister_after_min_s: float = 60.0
    check_reap_s: float = 30.0
    coordinate_min_s: float = defaults.COORDINATE_MIN_S
    coordinate_rate: float = defaults.COORDINATE_RATE
    coordinates: bool = True
    remote_exec: bool = False
    """Whether operators may run commands here."""
    central_service_config: bool = False
    """Config entries complete the proxies that are registered here."""
    cache: CacheOptions = field(default_factory=CacheOptions)
    shown: Mapping[str, Any] = field(default_factory=dict)
    """All settings as `DebugConfig` of `/v1/agent/self` shows them, without secrets."""


class ClientConfig(Struct, frozen=True):
    """The settings of a client core."""

    identity: Identity
    lan: GossipSettings
    rpc_source: str
    data_dir: Path | None
    acl: AclSettings = field(default_factory=AclSettings)
    rejoin_after_leave: bool = False
    auto_encrypt: bool = False
    """The CA and the certificate come from the servers and not from files."""
    rpc_hold_s: float = defaults.RPC_HOLD_S
    rpc_timeout_s: float = 0.0
    """`limits.rpc_client_timeout`. 0 means the default."""
    advertised_reconnect_s: float = 0.0
    use_views: bool = True
    """`use_streaming_backend`."""
    blocking: BlockingLimits = field(default_factory=BlockingLimits)
    """For the blocking queries that views serve."""
