"""Converts the configuration into the settings of each part of the agent."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from proconsul import CONSUL_VERSION
from proconsul.acl.settings import AclSettings
from proconsul.agent.checks.probes import AgentTls
from proconsul.agent.config import AgentSettings, ClientConfig
from proconsul.agent.tokens import AgentTokenKind
from proconsul.app.debug_config import debug_config
from proconsul.app.gossip import lan_settings, wan_settings
from proconsul.cluster.identity import Identity
from proconsul.config.model import AgentConfig
from proconsul.config.tls import openssl_ciphers
from proconsul.domain.api.json_decode import decode_service_definition, decode_struct
from proconsul.domain.catalog.definitions import CheckDefinition, ServiceDefinition
from proconsul.domain.catalog.types import Locality
from proconsul.domain.operator.types import AutopilotConfig
from proconsul.net.tls_config import TlsConfig, TlsContexts
from proconsul.raft.core.types import Config as RaftConfig
from proconsul.reads.agent_cache.cache import CacheOptions
from proconsul.rpc.blocking import BlockingLimits
from proconsul.rpc.limits import Rates
from proconsul.server.config import ServerConfig
from proconsul.util import defaults

_SECOND_NS = 1_000_000_000


def identity(config: AgentConfig) -> Identity:
    """The names by which other agents know this one."""
    return Identity(
        node_name=config.node_name,
        node_id=config.node_id,
        datacenter=config.datacenter,
        primary_datacenter=config.primary_datacenter,
        domain=config.domain,
        acls_enabled=config.acl.enabled,
    )


def tls_config(config: AgentConfig) -> TlsConfig:
    """TLS between agents."""
    tls, automatic = config.tls, config.auto_encrypt.tls
    return TlsConfig(
        ca_file=tls.ca_file,
        ca_path=tls.ca_path,
        cert_file=tls.cert_file,
        key_file=tls.key_file,
        # A client that has yet to get its certificate accepts nothing on the server port
        verify_incoming=tls.verifies_incoming_rpc and not automatic,
        verify_outgoing=tls.verify_outgoing,
        verify_server_hostname=tls.verify_server_hostname,
        min_version=tls.min_version,
        ciphers=openssl_ciphers(tls.cipher_suites),
    )


def data_dir(config: AgentConfig) -> Path | None:
    return Path(config.data_dir) if config.data_dir else None


def _autopilot(config: AgentConfig) -> AutopilotConfig:
    auto = config.autopilot
    return AutopilotConfig(
        cleanup_dead_servers=auto.cleanup_dead_servers,
        last_contact_threshold_ns=int(auto.last_contact_threshold_s * _SECOND_NS),
        max_trailing_logs=auto.max_trailing_logs,
        min_quorum=auto.min_quorum,
        server_stabilization_time_ns=int(auto.server_stabilization_time_s * _SECOND_NS),
    )


def acl_settings(config: AgentConfig) -> AclSettings:
    """How the ACL system works. The agent's own tokens are not part of it."""
    acl = config.acl
    return AclSettings(
        enabled=acl.enabled,
        default_policy=acl.default_policy,
        default_intention_policy=acl.default_intention_policy,
        down_policy=acl.down_policy,
        token_ttl_s=acl.token_ttl_s,
        policy_ttl_s=acl.policy_ttl_s,
        role_ttl_s=acl.role_ttl_s,
        disabled_ttl_s=acl.disabled_ttl_s,
        enable_key_list_policy=acl.enable_key_list_policy,
        token_replication=acl.enable_token_replication,
        master_token=acl.tokens.master,
        initial_tokens=acl.initial_tokens,
    )


def agent_tokens(config: AgentConfig) -> dict[AgentTokenKind, str]:
    """The agent's own tokens in the configuration."""
    tokens = config.acl.tokens
    return {
        AgentTokenKind.DEFAULT: tokens.default,
        AgentTokenKind.AGENT: tokens.agent,
        AgentTokenKind.AGENT_MASTER: tokens.agent_master,
        AgentTokenKind.REPLICATION: tokens.replication,
        AgentTokenKind.DNS: tokens.dns,
        AgentTokenKind.REGISTRATION: tokens.registration,
    }


def tokens_directory(config: AgentConfig) -> Path | None:
    """The directory for tokens that are set at run time; None if they are not kept."""
    return data_dir(config) if config.acl.enable_token_persistence else None


def server_config(config: AgentConfig, replication_token: Callable[[], str]) -> ServerConfig:
    """The settings of a server. `replication_token` is called at every use, since the token may change."""
    addresses, raft, limits = config.addresses, config.raft, config.limits
    return ServerConfig(
        identity=identity(config),
        lan=lan_settings(config),
        wan=wan_settings(config),
        rpc_bind=addresses.rpc_bind,
        rpc_advertise=addresses.rpc_advertise,
        # As in Consul, -dev keeps Raft in memory even with a data directory, which containers always have.
        data_dir=None if config.dev_mode else data_dir(config),
        tls=tls_config(config),
        raft=RaftConfig(
            heartbeat_timeout_s=raft.heartbeat_timeout_s,
            election_timeout_s=raft.election_timeout_s,
            leader_lease_s=raft.leader_lease_timeout_s,
            snapshot_threshold=raft.snapshot_threshold,
            snapshot_interval_s=raft.snapshot_interval_s,
            trailing_logs=raft.trailing_logs,
            pre_vote=raft.pre_vote,
        ),
        bootstrap=config.bootstrap,
        bootstrap_expect=config.bootstrap_expect,
        rejoin_after_leave=config.rejoin_after_leave,
        leave_drain_s=config.leave_drain_time_s,
        rpc_hold_s=config.rpc_hold_timeout_s,
        rpc_handshake_s=limits.rpc_handshake_timeout_s,
        rpc_max_conns_per_client=limits.rpc_max_conns_per_client,
        request_limits=request_limits(config),
        value_bytes_max=max(limits.kv_max_value_size, limits.txn_max_req_len),
        default_query_s=config.http.default_query_time_s,
        max_query_s=config.http.max_query_time_s,
        coordinate_update_s=config.coordinate_update_period_s,
        session_ttl_min_s=config.session_ttl_min_s or defaults.SESSION_TTL_MIN_S,
        autopilot=_autopilot(config),
        acl=acl_settings(config),
        connect_enabled=config.connect.enabled,
        ca_provider=config.connect.ca_provider,
        ca_config=config.connect.ca_config,
        auto_encrypt=config.auto_encrypt.allow_tls,
        auto_config=config.auto_config.rules,
        agent_ca=config.agent_ca.enabled,
        agent_cert_ttl_s=config.agent_ca.cert_ttl_s,
        snapshot_schedule=config.snapshot_agent,
        mesh_gateway_federation=config.federates_through_gateways,
        federation_prune_s=config.federation_state_prune_interval_s,
        config_entries=config.config_entries,
        replication_token=replication_token,
    )


def client_config(config: AgentConfig) -> ClientConfig:
    """The settings of a client."""
    return ClientConfig(
        identity=identity(config),
        lan=lan_settings(config),
        rpc_source=config.addresses.rpc_bind[0],
        acl=acl_settings(config),
        data_dir=data_dir(config),
        rejoin_after_leave=config.rejoin_after_leave,
        auto_encrypt=config.auto_encrypt.tls,
        rpc_timeout_s=max(config.limits.rpc_client_timeout_s, 0),
        advertised_reconnect_s=config.advertise_reconnect_timeout_s,
        use_views=config.use_streaming_backend,
        blocking=BlockingLimits(config.http.default_query_time_s, config.http.max_query_time_s),
        rpc_hold_s=config.rpc_hold_timeout_s,
    )


def agent_settings(config: AgentConfig) -> AgentSettings:
    """The settings that servers and clients have in common."""
    checks = config.checks
    return AgentSettings(
        identity=identity(config),
        is_server=config.server,
        address=config.addresses.advertise,
        tagged_addresses=config.addresses.tagged,
        node_meta={
            "consul-network-segment": "",
            "consul-version": CONSUL_VERSION,
            **config.node_meta,
        },
        locality=Locality(**config.locality) if any(config.locality.values()) else None,
        data_dir=data_dir(config),
        grpc_port=config.ports.grpc,
        grpc_tls_port=config.ports.grpc_tls,
        sidecar_ports=(config.ports.sidecar_min_port, config.ports.sidecar_max_port),
        expose_ports=(config.ports.expose_min_port, config.ports.expose_max_port),
        anti_entropy_s=config.ae_interval_s,
        check_update_interval_s=checks.update_interval_s,
        check_output_max=checks.output_max_size,
        discard_check_output=checks.discard_output,
        remote_scripts=checks.enable_script_checks,
        local_scripts=checks.enable_local_script_checks,
        deregister_after_min_s=checks.deregister_interval_min_s,
        check_reap_s=checks.reap_interval_s,
        coordinate_min_s=config.sync_coordinate_interval_min_s,
        coordinate_rate=config.sync_coordinate_rate_target,
        coordinates=not config.disable_coordinates,
        remote_exec=not config.disable_remote_exec,
        central_service_config=config.central_service_config,
        cache=CacheOptions(config.cache.entry_fetch_rate, config.cache.entry_fetch_max_burst),
        shown=debug_config(config),
    )


def check_tls(config: AgentConfig, contexts: TlsContexts | None) -> AgentTls | None:
    """The agent's own certificates for its checks; None if checks do not show them."""
    if not config.checks.use_agent_tls:
        return None
    contexts = contexts or TlsContexts(tls_config(config))
    return AgentTls(contexts.for_checks, config.tls.server_name or config.node_name)


def request_limits(config: AgentConfig) -> Rates:
    """How many requests a server answers in a second."""
    limits = config.limits.request_limits
    return Rates(limits.mode, limits.read_rate, limits.write_rate)


def definitions(
    config: AgentConfig,
) -> tuple[list[ServiceDefinition], list[CheckDefinition]]:
    """The services and checks of the configuration files. Raises `ProconsulError`."""
    services = [decode_service_definition(dict(body)) for body in config.service_definitions]
    checks = [decode_struct(dict(body), CheckDefinition) for body in config.check_definitions]
    return services, checks
