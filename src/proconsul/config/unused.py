"""Consul's keys that have no function here, with their types. `config.support` reports their use."""

from datetime import timedelta
from typing import Any

from proconsul.settings.agent import Blocks

type Unused = dict[str, tuple[Any, str]]
"""The type and a message for each key. The type of a block is a dictionary of types."""

_SCRAPE = "Set telemetry.prometheus_retention_time and scrape /v1/agent/metrics"
_SEGMENTS = "Network segments are a feature of Consul Enterprise; remove it"
_STORES = "Use local_storage, or aws_storage with any S3-compatible store"
_S3 = "snapshot_agent.aws_storage"
_VARIABLE = "Set {} in the agent's environment instead"

UNSUPPORTED: Unused = {
    "segments": (Blocks, _SEGMENTS),
    "segment": (str, _SEGMENTS),
    "partition": (str, "Admin partitions are a feature of Consul Enterprise; remove it"),
    "connect.virtual_ip_cidr_v6": (str, "Remove it: transparent proxies use only IPv4"),
    "telemetry.circonus_api_token": (str, _SCRAPE),
    "telemetry.circonus_submission_url": (str, _SCRAPE),
    "snapshot_agent.azure_blob_storage": (Any, _STORES),
    "snapshot_agent.google_storage": (Any, _STORES),
    f"{_S3}.s3_static_snapshot_name": (str, "Remove it: every snapshot has its own name"),
    f"{_S3}.role_arn": (str, _VARIABLE.format("AWS_ROLE_ARN")),
    f"{_S3}.role_session_name": (str, _VARIABLE.format("AWS_ROLE_SESSION_NAME")),
    f"{_S3}.web_identity_token_file": (str, _VARIABLE.format("AWS_WEB_IDENTITY_TOKEN_FILE")),
    f"{_S3}.sts_endpoint": (str, _VARIABLE.format("AWS_ENDPOINT_URL_STS")),
}
"""Keys that are refused if they request something, with the remedy."""

_CONSOLE = "the console has only its built-in provider for Prometheus"
_METRIC_NAMES = "metrics have the names of today's Consul"
_ENTERPRISE = "a feature of Consul Enterprise"
_LEADER = "the leader takes the snapshots itself"
_SNAPSHOT_AGENT = (
    "http_addr", "token", "datacenter", "ca_file", "ca_path", "cert_file", "key_file", "license_path",
    "tls_server_name", "login", "log", "snapshot.stale", "snapshot.service", "snapshot.deregister_after",
    "snapshot.lock_key", "snapshot.max_failures",
)  # fmt: skip
_LOG_STORE = {
    "backend": str, "disable_log_cache": bool, "verification": {"enabled": bool, "interval": timedelta},
    "boltdb": {"no_freelist_sync": bool}, "wal": {"segment_size_mb": int},
}  # fmt: skip
_REPORTING = {"license": {"enabled": bool}, "snapshot_retention_time": timedelta}
_FIXED = {
    "acl_disabled_ttl": timedelta, "ae_interval": timedelta, "check_deregister_interval_min": timedelta,
    "check_reap_interval": timedelta, "revision": str, "version": str, "version_prerelease": str,
    "segment_limit": int, "segment_name_limit": int, "sync_coordinate_interval_min": timedelta,
    "sync_coordinate_rate_target": float, "consul": dict[str, Any],
}  # fmt: skip
"""Keys that Consul reads, but replaces by its own values."""

WITHOUT_EFFECT: Unused = {
    "ui_config.metrics_provider_files": (list[str], _CONSOLE),
    "ui_config.metrics_provider_options_json": (str, _CONSOLE),
    "ui_config.dashboard_url_templates": (dict[str, str], "the console has no links to dashboards"),
    "license_path": (str, "no licence is needed"),
    "raft_boltdb": (dict[str, Any], "Raft's log has a store of its own"),
    "raft_logstore": (_LOG_STORE, "Raft's log has a store of its own"),
    "rpc": ({"enable_streaming": bool}, "servers always accept subscriptions"),
    "reporting": (_REPORTING, "nothing is reported to HashiCorp"),
    "cloud": (dict[str, str], "the agent does not connect to HashiCorp's cloud"),
    "experiments": (list[str], "none of them exists here"),
    "autopilot.redundancy_zone_tag": (str, f"{_ENTERPRISE}: autopilot treats all servers alike"),
    "autopilot.upgrade_version_tag": (str, f"{_ENTERPRISE}: autopilot treats all servers alike"),
    "dns_config.prefer_namespace": (bool, f"{_ENTERPRISE}: there are no namespaces"),
    "acl.tokens.managed_service_provider": (Blocks, f"{_ENTERPRISE}: the tokens are not known"),
    "federation_state_anti_entropy_sync_interval": (
        timedelta,
        "changes of gateways are published immediately",
    ),
    "telemetry.certificate.cache_duration": (timedelta, "certificates are examined every 10 s"),
    "limits.grpc_max_conns_per_client": (
        int,
        "half of a gRPC port's connections are reserved for addresses that have few",
    ),
    "limits.rpc_max_header_bytes": (int, "calls have limits of their own"),
    "token_dirs": (str, "files for Vault must be in /run/secrets/vault, or in connect.ca_config"),
    "xds": ({"update_max_per_second": float}, "proxies get every change at once"),
    **{f"telemetry.disable_compat_1.{minor}": (bool, _METRIC_NAMES) for minor in (9, 10, 11)},
    **{f"snapshot_agent.{name}": (Any, _LEADER) for name in _SNAPSHOT_AGENT},
    f"{_S3}.iam_endpoint": (str, _LEADER),
    **{key: (type_, "Consul does not let it be changed either") for key, type_ in _FIXED.items()},
}
"""Keys or whole blocks that cause a warning, with the consequence. Values like false or "" request nothing,
and neither does a block with `enabled = false`."""

CIRCONUS = (
    "api_app", "api_url", "broker_id", "broker_select_tag", "check_display_name",
    "check_force_metric_activation", "check_id", "check_instance_id", "check_search_tag", "check_tags",
    "submission_interval",
)  # fmt: skip

IGNORED: Unused = {
    "acl.msp_disable_bootstrap": (bool, "It belongs to Consul Enterprise"),
    "acl_enforce_version_8": (bool, "All rules are always enforced"),
    "autopilot.disable_upgrade_migration": (bool, "Autopilot treats all versions alike"),
    "disable_anonymous_signature": (bool, "The agent never checks for updates"),
    "disable_update_check": (bool, "The agent never checks for updates"),
    "disable_host_node_id": (bool, "Node IDs are always random"),
    "ports.proxy_min_port": (int, "The agent does not start proxies"),
    "ports.proxy_max_port": (int, "The agent does not start proxies"),
    **{f"telemetry.circonus_{name}": (str, "Nothing is sent to Circonus") for name in CIRCONUS},
    "telemetry.disable_per_tenancy_usage_metrics": (bool, "There are no such metrics"),
    "telemetry.retry_failed_connection": (bool, "A sink that fails is always tried again"),
    "tls.defaults.use_auto_cert": (bool, "A certificate of `auto_encrypt` is used without it"),
}
"""Keys that are not part of that warning, with the reason for the reference page."""
