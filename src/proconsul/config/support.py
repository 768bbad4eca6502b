"""Handles Consul's settings that have no effect here, or another name.

There are three tables. Some settings stop the agent from starting, because it cannot do what they ask for.
Others are ignored with a warning that names the consequence. Old spellings are accepted, with a hint at the
new ones.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from proconsul.config.merge import Merged
from proconsul.config.schema import FIXED

_SCRAPE = "Set telemetry.prometheus_retention_time and scrape /v1/agent/metrics"

UNSUPPORTED: dict[str, str] = {
    "segments": "Network segments are a feature of Consul Enterprise; remove it",
    "segment": "Network segments are a feature of Consul Enterprise; remove it",
    "partition": "Admin partitions are a feature of Consul Enterprise; remove it",
    "connect.virtual_ip_cidr_v4": "Remove it: virtual IPs are in 240.0.0.0/4",
    "connect.virtual_ip_cidr_v6": "Remove it: virtual IPs are in 240.0.0.0/4",
    "telemetry.circonus_api_token": _SCRAPE,
    "telemetry.circonus_submission_url": _SCRAPE,
    "snapshot_agent.azure_blob_storage": "Use local_storage, or aws_storage with any S3-compatible store",
    "snapshot_agent.google_storage": "Use local_storage, or aws_storage with any S3-compatible store",
    "snapshot_agent.aws_storage.s3_static_snapshot_name": "Remove it: every snapshot has its own name",
    **{
        f"snapshot_agent.aws_storage.{name}": f"Set {variable} in the agent's environment instead"
        for name, variable in (
            ("role_arn", "AWS_ROLE_ARN"),
            ("role_session_name", "AWS_ROLE_SESSION_NAME"),
            ("web_identity_token_file", "AWS_WEB_IDENTITY_TOKEN_FILE"),
            ("sts_endpoint", "AWS_ENDPOINT_URL_STS"),
        )
    },
}
"""Keys that are refused if they request something, with the remedy."""

_CONSOLE = "the console has only its built-in provider for Prometheus"
_METRIC_NAMES = "metrics have the names of today's Consul"
_OWN_AGENT = "every proxy is served by its own agent"
_VOTES = "a feature of Consul Enterprise: every server has a vote"
_UPGRADES = "a feature of Consul Enterprise: autopilot treats all servers alike"
_SNAPSHOT_AGENT = (
    "http_addr", "token", "datacenter", "ca_file", "ca_path", "cert_file", "key_file", "license_path",
    "tls_server_name", "login", "log", "snapshot.stale", "snapshot.service", "snapshot.deregister_after",
    "snapshot.lock_key", "snapshot.max_failures", "aws_storage.iam_endpoint",
)  # fmt: skip

WITHOUT_EFFECT: dict[str, str] = {
    "ui_config.metrics_provider_files": _CONSOLE,
    "ui_config.metrics_provider_options_json": _CONSOLE,
    "ui_config.dashboard_url_templates": "the console has no links to dashboards",
    "license_path": "no licence is needed",
    "peering": "datacenters are connected by WAN federation, not by cluster peering",
    "raft_boltdb": "Raft's log has a store of its own",
    "raft_logstore": "Raft's log has a store of its own",
    "rpc": "servers always accept subscriptions",
    "reporting": "nothing is reported to HashiCorp",
    "cloud": "the agent does not connect to HashiCorp's cloud",
    "experiments": "none of them exists here",
    "non_voting_server": _VOTES,
    "read_replica": _VOTES,
    "autopilot.redundancy_zone_tag": _UPGRADES,
    "autopilot.upgrade_version_tag": _UPGRADES,
    "dns_config.prefer_namespace": "a feature of Consul Enterprise: there are no namespaces",
    "acl.tokens.managed_service_provider": "a feature of Consul Enterprise: the tokens are not known",
    "enable_xds_load_balancing": _OWN_AGENT,
    "performance.enable_xds_load_balancing": _OWN_AGENT,
    "federation_state_anti_entropy_sync_interval": "changes of gateways are published immediately",
    "xds": "proxies get every change at once",
    "telemetry.disable_compat_1.9": _METRIC_NAMES,
    "telemetry.disable_compat_1.10": _METRIC_NAMES,
    "telemetry.disable_compat_1.11": _METRIC_NAMES,
    **{
        f"snapshot_agent.{name}": "the leader takes the snapshots itself"
        for name in _SNAPSHOT_AGENT
    },
    **dict.fromkeys(FIXED, "Consul does not let it be changed either"),
}
"""Keys or whole sections without an effect, with the consequence. Values like false or "" request nothing,
and neither does a section with `enabled = false`."""

DEPRECATED: dict[str, str] = {
    "acl_enforce_version_8": "",
    "acl_datacenter": "primary_datacenter",
    "acl_agent_master_token": "acl.tokens.agent_master",
    "acl_agent_token": "acl.tokens.agent",
    "acl_default_policy": "acl.default_policy",
    "acl_down_policy": "acl.down_policy",
    "acl_master_token": "acl.tokens.master",
    "acl_replication_token": "acl.tokens.replication",
    "acl_token": "acl.tokens.default",
    "start_join": "retry_join",
    "start_join_wan": "retry_join_wan",
    "acl_ttl": "acl.token_ttl",
    "acl_enable_key_list_policy": "acl.enable_key_list_policy",
    "enable_acl_replication": "acl.enable_token_replication",
}
"""Old spellings and the new ones. An empty string means that the key has no effect any more."""


def check_supported(merged: Merged, warnings: list[str]) -> None:
    """Raises SettingError for a key whose function is missing here.

    Adds warnings about ignored and old keys.
    """
    given = in_use(merged, UNSUPPORTED)
    if given:
        key, *others = given
        remedy = UNSUPPORTED[key]
        if others:
            remedy += f". Not supported either: {', '.join(others)}"
        raise merged.error(key, f"{key} is not supported yet", remedy)
    idle = [f"{key} ({WITHOUT_EFFECT[key]})" for key in in_use(merged, WITHOUT_EFFECT)]
    if idle:
        warnings.append(f"These settings have no effect: {', '.join(idle)}")
    for key, new in DEPRECATED.items():
        if merged.origin(key):
            hint = f"Use the '{new}' field instead." if new else "It should be removed."
            warnings.append(f"The '{key}' field is deprecated. {hint}")
    if merged.get("disable_host_node_id") is False:
        warnings.append("disable_host_node_id = false has no effect: node IDs are always random")


def in_use(merged: Merged, table: Mapping[str, str]) -> list[str]:
    """Returns the keys of a table whose values request something."""
    return [key for key in table if _is_enabled(_value(merged, key))]


def _value(merged: Merged, key: str) -> Any:
    """Returns the value at a dotted path. The last name may itself contain dots."""
    section, _, name = key.partition(".")
    return merged.get(key, merged.get(section, {}).get(name) if name else None)


def _is_enabled(value: Any) -> bool:
    if value == "default":  # this requests the normal behaviour
        return False
    if isinstance(value, Mapping):
        return value.get("enabled") is not False and any(
            _is_enabled(item) for item in value.values()
        )
    return bool(value)
