"""Prepares what the parts of an agent need besides their settings."""

from copy import replace
from pathlib import Path

from msgspec.structs import asdict

from proconsul.agent.tokens import AgentTokenKind, AgentTokens
from proconsul.app.gossip import lan_settings, wan_settings
from proconsul.cluster.identity import Identity
from proconsul.config.runtime import RuntimeConfig
from proconsul.config.tls import tls_config
from proconsul.domain.api.json_decode import decode_service_definition, decode_struct
from proconsul.domain.catalog.definitions import CheckDefinition, ServiceDefinition
from proconsul.domain.log.guard import RAFT_FEATURES, features_needed
from proconsul.enrolment.token_recovery import token_file
from proconsul.raft.core.types import Config as RaftConfig
from proconsul.server.config import ServerConfig
from proconsul.settings.agent import AgentConfig
from proconsul.settings.raft import RaftSection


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


def agent_tokens(config: AgentConfig) -> dict[AgentTokenKind, str]:
    """The agent's own tokens in the configuration, or from its enrolment."""
    tokens = config.acl.tokens
    if config.agent_ca.invitation:  # the Helm chart gives all servers the same token
        own = token_file.read(Path(config.data_dir)).secrets
        tokens = replace(tokens, **own | ({"dns": tokens.dns} if tokens.dns else {}))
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
    return config.data_path if config.acl.enable_token_persistence else None


def runtime_config(config: AgentConfig, tokens: AgentTokens) -> RuntimeConfig:
    """Adds the agent's identity and its current tokens."""
    return RuntimeConfig(
        **asdict(config),
        identity=identity(config),
        default_token=lambda: tokens.default,
        replication_token=lambda: tokens.replication,
        dns_token=lambda: tokens.of(AgentTokenKind.DNS),
    )


def server_config(config: RuntimeConfig) -> ServerConfig:
    """Adds the gossip pools and TLS. It reads the keyrings, and raises `ConfigError`."""
    lan = lan_settings(config)
    wan = wan_settings(config)
    return ServerConfig(**asdict(config), lan=lan, wan=wan, rpc_tls=tls_config(config))


def raft_config(raft: RaftSection) -> RaftConfig:
    """The parameters of Raft's core."""
    return RaftConfig(
        heartbeat_timeout_s=raft.heartbeat_timeout_s,
        election_timeout_s=raft.election_timeout_s,
        leader_lease_s=raft.leader_lease_timeout_s,
        snapshot_threshold=raft.snapshot_threshold,
        snapshot_interval_s=raft.snapshot_interval_s,
        trailing_logs=raft.trailing_logs,
        pre_vote=not raft.prevote_disabled,
        features=RAFT_FEATURES,
        features_needed=features_needed,
    )


def definitions(
    config: AgentConfig,
) -> tuple[list[ServiceDefinition], list[CheckDefinition]]:
    """The services and checks of the configuration files. Raises `ProconsulError`."""
    services = [decode_service_definition(dict(body)) for body in config.service_definitions]
    checks = [decode_struct(dict(body), CheckDefinition) for body in config.check_definitions]
    return services, checks
