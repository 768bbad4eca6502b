"""`DebugConfig` of `/v1/agent/self`: all settings under the names of Consul's runtime configuration.

Programs and test kits read addresses and ports there. Secrets are "hidden", durations are Go's text. Settings
of Consul that do not exist here have the value with which Consul would behave as this agent does.
"""

from collections.abc import Iterable, Mapping
from typing import Any

from proconsul import CONSUL_VERSION, VERSION
from proconsul.cluster.discovery.args import describe, is_secret
from proconsul.config.unused import CIRCONUS
from proconsul.settings.agent import AgentConfig
from proconsul.settings.declare import SettingGroup, declarations
from proconsul.settings.network import ListenAddress
from proconsul.util.address import host_port
from proconsul.util.goduration import format_duration as duration
from proconsul.util.naming import go_name

HIDDEN = "hidden"
_UNLIMITED = 1.7976931348623157e308
"""Go's largest float64."""


def debug_config(config: AgentConfig) -> dict[str, Any]:
    """Returns the settings, ready to be shown to everybody who may read the agent."""
    shown = _absent(config)
    _add_declared(shown, config, AgentConfig)
    if config.cache.entry_fetch_rate is None:
        shown["Cache"]["EntryFetchRate"] = _UNLIMITED
    return shown | _addresses(config) | _reformatted(config)


def _add_declared(shown: dict[str, Any], values: SettingGroup, group: type[SettingGroup]) -> None:
    for field in declarations(group):
        value = getattr(values, field.name)
        if field.debug and field.is_group:
            _add_declared(shown, value, field.type)
        elif field.debug:
            parent, _, name = field.debug.rpartition(".")
            value = HIDDEN if field.options.secret else _value(value, is_duration=field.is_duration)
            (shown.setdefault(parent, {}) if parent else shown)[name] = value


def _value(value: Any, *, is_duration: bool) -> Any:
    if isinstance(value, Mapping):
        return {key: _value(item, is_duration=is_duration) for key, item in value.items()}
    if isinstance(value, tuple):
        return [str(item) for item in value]
    if is_duration:
        return duration(value)
    # Go shows a float without a fraction as an integer.
    return int(value) if isinstance(value, float) and value.is_integer() else value


def _addresses(config: AgentConfig) -> dict[str, Any]:
    addresses = config.addresses
    return {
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


def _reformatted(config: AgentConfig) -> dict[str, Any]:
    """Returns the settings that are partly secret, or that Consul shows in another form."""
    entries = config.config_entries
    return {
        "ACLDatacenter": config.primary_datacenter,
        "TLSCipherSuites": [name for name in config.tls.cipher_suites.split(",") if name],
        "RetryJoinLAN": _describe(config.join_lan.retry_join),
        "RetryJoinWAN": _describe(config.join_wan.retry_join),
        "PrimaryGateways": _describe(config.primary_gateways),
        "ConnectCAConfig": without_secrets(config.connect.ca_config),
        "ConfigEntryBootstrap": [{"Kind": entry.kind, "Name": entry.name} for entry in entries],
        "Checks": without_secrets(config.check_definitions),
        "Services": without_secrets(config.service_definitions),
        "Watches": without_secrets(config.watches),
    }


def _describe(entries: Iterable[str]) -> list[str]:
    return [describe(entry) if "=" in entry else entry for entry in entries]


def _absent(config: AgentConfig) -> dict[str, Any]:
    """Returns the versions, and what only Consul has, or only its Enterprise edition."""
    circonus = {go_name(f"circonus_{name}"): "" for name in (*CIRCONUS, "submission_url")}
    return {
        "Version": CONSUL_VERSION,
        "VersionPrerelease": "",
        "Revision": "",
        "ProconsulVersion": VERSION,
        "Logging": {"Name": ""},
        "Telemetry": {**circonus, "CirconusAPIToken": HIDDEN, "Disable": False},
        "StartJoinAddrsLAN": [],
        "StartJoinAddrsWAN": [],
        "ConsulServerHealthInterval": "10ms" if config.dev_mode else "2s",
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
        "SegmentLimit": 64,
        "SegmentName": "",
        "SegmentNameLimit": 64,
        "Segments": [],
    }


def without_secrets(value: Any, name: str = "") -> Any:
    """Returns free-form settings without headers, and without strings whose names mark them as secrets."""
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
