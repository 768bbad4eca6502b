"""`DebugConfig` of `/v1/agent/self`: all settings under the names of Consul's runtime configuration.

Programs and test kits read addresses and ports there. Secrets are "hidden", durations are Go's text. Settings
of Consul that do not exist here have the value with which Consul would behave as this agent does.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from proconsul import CONSUL_VERSION, VERSION
from proconsul.cluster.discovery.args import describe, is_secret
from proconsul.config.model import AgentConfig, JoinSection, ListenAddress
from proconsul.util import defaults
from proconsul.util.address import host_port
from proconsul.util.goduration import format_duration as duration
from proconsul.util.naming import go_name
from proconsul.util.section import Section

HIDDEN = "hidden"
_UNLIMITED = 1.7976931348623157e308
"""Go's largest float64."""


def debug_config(config: AgentConfig) -> dict[str, Any]:
    """Returns the settings, ready to be shown to everybody who may read the agent."""
    return {
        **_general(config),
        **_addresses(config),
        **_shown(config.gossip_lan, "GossipLAN"),
        **_shown(config.gossip_wan, "GossipWAN"),
        **_join("LAN", config.join_lan),
        **_join("WAN", config.join_wan),
        **_interfaces(config),
        **_security(config),
        **_servers(config),
        **_checks(config),
        **_absent(),
    }


def _shown(section: Section, prefix: str = "", suffix: str = "", **names: str) -> dict[str, Any]:
    """Returns the fields of a section with Go's names, except secrets, which are not in `repr` either.

    `names` has irregular names, and "" for fields that are left out.
    """
    shown = {}
    for field in section.__struct_fields__:
        value, plain = getattr(section, field), field.removesuffix("_s")
        name = names.get(field, f"{prefix}{go_name(plain)}{suffix}")
        if field not in section.hidden and name and not isinstance(value, Section):
            shown[name] = _value(value, is_duration=plain != field)
    return shown


def _value(value: Any, *, is_duration: bool) -> Any:
    if isinstance(value, Mapping):
        return {key: _value(item, is_duration=is_duration) for key, item in value.items()}
    if isinstance(value, tuple):
        return [str(item) for item in value]
    if is_duration:
        return duration(value)
    # Go shows a float without a fraction as an integer.
    return int(value) if isinstance(value, float) and value.is_integer() else value


def _general(config: AgentConfig) -> dict[str, Any]:
    log, rate = config.log, config.cache.entry_fetch_rate
    return {
        **_shown(config, **_GENERAL),
        "Version": CONSUL_VERSION,
        "VersionPrerelease": "",
        "Revision": "",
        "ProconsulVersion": VERSION,
        "Logging": {
            **_shown(log, "Log", json="LogJSON", file="LogFilePath", syslog_facility=""),
            "EnableSyslog": bool(log.syslog_facility),
            "Name": "",
            "SyslogFacility": log.syslog_facility or defaults.SYSLOG_FACILITY,
        },
        "Telemetry": {
            **_shown(
                config.telemetry,
                statsd_address="StatsdAddr",
                statsite_address="StatsiteAddr",
                enable_host_metrics="",
            ),
            **dict.fromkeys(_CIRCONUS, ""),
            "CirconusAPIToken": HIDDEN,
            "Disable": False,
        },
        "Cache": {
            "EntryFetchMaxBurst": config.cache.entry_fetch_max_burst,
            "EntryFetchRate": _UNLIMITED if rate is None else _value(rate, is_duration=False),
        },
    }


_GENERAL = {
    "server": "ServerMode", "leave_on_terminate": "LeaveOnTerm", "ae_interval_s": "AEInterval",
    "skip_leave_on_interrupt": "SkipLeaveOnInt",
    "coordinate_update_period_s": "ConsulCoordinateUpdatePeriod",
    "central_service_config": "EnableCentralServiceConfig",
    **dict.fromkeys((
        "auto_reload_config", "config_entries", "federation_state_prune_interval_s", "grpc_tls_is_explicit",
        "grpc_keepalive_interval_s", "grpc_keepalive_timeout_s", "primary_gateways", "use_streaming_backend",
    ), ""),
}  # fmt: skip
"""Irregular names. The last ones are not shown, or in another form."""

_CIRCONUS = (
    "CirconusAPIApp", "CirconusAPIURL", "CirconusBrokerID", "CirconusBrokerSelectTag",
    "CirconusCheckDisplayName", "CirconusCheckForceMetricActivation", "CirconusCheckID",
    "CirconusCheckInstanceID", "CirconusCheckSearchTag", "CirconusCheckTags",
    "CirconusSubmissionInterval", "CirconusSubmissionURL",
)  # fmt: skip
"""Settings of Circonus, which is not supported."""


def _addresses(config: AgentConfig) -> dict[str, Any]:
    addresses = config.addresses
    return {
        **_shown(
            config.ports,
            suffix="Port",
            serf_lan="SerfPortLAN",
            serf_wan="SerfPortWAN",
            sidecar_min_port="ConnectSidecarMinPort",
            sidecar_max_port="ConnectSidecarMaxPort",
            expose_min_port="ExposeMinPort",
            expose_max_port="ExposeMaxPort",
        ),
        "BindAddr": addresses.bind,
        "ClientAddrs": list(addresses.client),
        "AdvertiseAddrLAN": addresses.advertise,
        "AdvertiseAddrWAN": addresses.advertise_wan,
        "TaggedAddresses": dict(addresses.tagged),
        "DNSAddrs": [
            f"{net}://{host_port(one)}" for net in ("tcp", "udp") for one in addresses.dns
        ],
        "HTTPAddrs": _urls(addresses.http),
        "HTTPSAddrs": _urls(addresses.https),
        "GRPCAddrs": _urls(addresses.grpc),
        "GRPCTLSAddrs": _urls(addresses.grpc_tls),
        "RPCBindAddr": _url(addresses.rpc_bind),
        "RPCAdvertiseAddr": _url(addresses.rpc_advertise),
        "SerfBindAddrLAN": _url(addresses.serf_lan_bind),
        "SerfAdvertiseAddrLAN": _url(addresses.serf_lan_advertise),
        "SerfBindAddrWAN": _url(addresses.serf_wan_bind),
        "SerfAdvertiseAddrWAN": _url(addresses.serf_wan_advertise),
    }


def _url(address: ListenAddress | None) -> str:
    if address is None:
        return ""
    return f"unix://{address}" if isinstance(address, str) else f"tcp://{host_port(address)}"


def _urls(addresses: Iterable[ListenAddress]) -> list[str]:
    return [_url(one) for one in addresses]


def _join(pool: str, join: JoinSection) -> dict[str, Any]:
    return {
        f"StartJoinAddrs{pool}": [],
        f"RetryJoin{pool}": _describe(join.retry_join),
        f"RetryJoinInterval{pool}": duration(join.retry_interval_s),
        f"RetryJoinMaxAttempts{pool}": join.retry_max,
        f"ReconnectTimeout{pool}": duration(join.reconnect_timeout_s),
        f"SerfAllowedCIDRs{pool}": list(join.allowed_cidrs),
    }


def _interfaces(config: AgentConfig) -> dict[str, Any]:
    return {
        **_shown(config.dns, "DNS", enable_additional_node_meta_txt="DNSNodeMetaTXT"),
        "DNSSOA": _shown(config.dns.soa, min_ttl="Minttl"),
        **_shown(
            config.http,
            response_headers="HTTPResponseHeaders",
            block_endpoints="HTTPBlockEndpoints",
            use_cache="HTTPUseCache",
            max_header_bytes="HTTPMaxHeaderBytes",
            read_header_timeout_s="HTTPReadHeaderTimeout",
            read_timeout_s="HTTPReadTimeout",
            write_timeout_s="HTTPWriteTimeout",
            idle_timeout_s="HTTPIdleTimeout",
            filter_unprintable="",
        ),
        "DisableHTTPUnprintableCharFilter": not config.http.filter_unprintable,
        **_shown(config.limits, rpc_rate="RPCRateLimit"),
    }


def _security(config: AgentConfig) -> dict[str, Any]:
    tls, encrypt = config.tls, config.encrypt
    return {
        **_shown(
            tls,
            min_version="TLSMinVersion",
            prefer_server_cipher_suites="TLSPreferServerCipherSuites",
            cipher_suites="",
        ),
        "KeyFile": HIDDEN,
        "TLSCipherSuites": [name for name in tls.cipher_suites.split(",") if name],
        "EncryptKey": HIDDEN,
        "EncryptVerifyIncoming": encrypt.verify_incoming,
        "EncryptVerifyOutgoing": encrypt.verify_outgoing,
        "DisableKeyringFile": not encrypt.keyring_file,
        **_shown(
            config.auto_encrypt,
            "AutoEncrypt",
            dns_san="AutoEncryptDNSSAN",
            ip_san="AutoEncryptIPSAN",
        ),
        **_shown(
            config.acl,
            "ACL",
            enabled="ACLsEnabled",
            enable_token_replication="ACLTokenReplication",
            default_intention_policy="DefaultIntentionPolicy",
        ),
        "ACLDatacenter": config.primary_datacenter,
        **dict.fromkeys(_TOKENS, HIDDEN),
    }


_TOKENS = (
    "ACLToken", "ACLAgentToken", "ACLAgentMasterToken", "ACLMasterToken", "ACLReplicationToken",
)  # fmt: skip


def _servers(config: AgentConfig) -> dict[str, Any]:
    connect = config.connect
    return {
        **_shown(
            config.autopilot, "Autopilot", server_health_interval_s="ConsulServerHealthInterval"
        ),
        **_shown(
            config.raft,
            "Raft",
            election_timeout_s="ConsulRaftElectionTimeout",
            heartbeat_timeout_s="ConsulRaftHeartbeatTimeout",
            leader_lease_timeout_s="ConsulRaftLeaderLeaseTimeout",
            pre_vote="",
        ),
        "ConnectEnabled": connect.enabled,
        "ConnectMeshGatewayWANFederationEnabled": connect.enable_mesh_gateway_wan_federation,
        "ConnectCAProvider": connect.ca_provider,
        "ConnectCAConfig": without_secrets(connect.ca_config),
        "PrimaryGateways": _describe(config.primary_gateways),
        "ConfigEntryBootstrap": [
            {"Kind": entry.kind, "Name": entry.name} for entry in config.config_entries
        ],
    }


def _describe(entries: Iterable[str]) -> list[str]:
    return [describe(entry) if "=" in entry else entry for entry in entries]


def _checks(config: AgentConfig) -> dict[str, Any]:
    return {
        **_shown(
            config.checks,
            "Check",
            discard_output="DiscardCheckOutput",
            use_agent_tls="EnableAgentTLSForChecks",
            enable_local_script_checks="EnableLocalScriptChecks",
            enable_script_checks="EnableRemoteScriptChecks",
        ),
        "Checks": [without_secrets(check) for check in config.check_definitions],
        "Services": [without_secrets(service) for service in config.service_definitions],
        "Watches": [without_secrets(watch) for watch in config.watches],
    }


def _absent() -> dict[str, Any]:
    """Returns what only Consul has, or only its Enterprise edition."""
    return {
        "AutoConfig": {
            "Authorizer": {"Enabled": False},
            "DNSSANs": [],
            "Enabled": False,
            "IPSANs": [],
            "IntroToken": HIDDEN,
            "IntroTokenFile": "",
            "ServerAddresses": [],
        },
        "AutopilotDisableUpgradeMigration": False,
        "AutopilotRedundancyZoneTag": "",
        "AutopilotUpgradeVersionTag": "",
        "ConnectTestCALeafRootChangeSpread": "0s",
        "ConsulCoordinateUpdateBatchSize": 128,
        "ConsulCoordinateUpdateMaxBatches": 5,
        "DisableAnonymousSignature": True,
        "DisableHostNodeID": True,
        "DisableUpdateCheck": True,
        "EnterpriseRuntimeConfig": {},
        "NonVotingServer": False,
        "SegmentLimit": 64,
        "SegmentName": "",
        "SegmentNameLimit": 64,
        "Segments": [],
    }


def without_secrets(value: Any, name: str = "") -> Any:
    """Returns free-form settings without headers, and without texts that are secrets by their name."""
    if isinstance(value, Mapping):
        hides = name.lower() in ("header", "params")
        return {
            str(key): HIDDEN if hides else without_secrets(item, str(key))
            for key, item in value.items()
        }
    if isinstance(value, (list, tuple)):
        return [without_secrets(item, name) for item in value]
    if isinstance(value, str) and (is_secret(name) or "key" in name.lower()):
        return HIDDEN
    return value
