"""Consul's configuration keys and their types.

The keys of services and checks follow from their structs. The others are from `agent/config/config.go` of
Consul 1.8 and later versions. A key that is missing here stops the agent from starting. Some keys have no
effect; `config.support` lists them.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum
from typing import Annotated, Any, get_args, get_origin

from msgspec import Struct

from proconsul.domain.base import non_optional
from proconsul.domain.catalog.definitions import CheckDefinition, CheckType, ServiceBody
from proconsul.domain.catalog.later_fields import UNSUPPORTED
from proconsul.domain.fields import Tag, untagged


class ValueKind(Enum):
    """The type of a value. As in Consul's decoder, a string is not accepted for a number."""

    STR = "string"
    BOOL = "bool"
    INT = "int"
    FLOAT = "float64"
    DURATION = "duration"
    STRS = "list of strings"
    STR_MAP = "map of strings"
    STRS_MAP = "map of lists of strings"
    DURATION_MAP = "map of durations"
    MAP = "map"
    MAPS = "list of maps"
    ANY = "any"
    """For settings whose value is never used."""


class ListOf(Struct, frozen=True):
    """A list of sections. A single section counts as a list with one item."""

    section: Mapping[str, Any]


class MapOf(Struct, frozen=True):
    """Sections by a name that the user chooses."""

    section: Mapping[str, Any]


Spec = ValueKind | ListOf | MapOf | Mapping[str, Any]

_S, _B, _I, _F, _D = (
    ValueKind.STR,
    ValueKind.BOOL,
    ValueKind.INT,
    ValueKind.FLOAT,
    ValueKind.DURATION,
)
_L = ValueKind.STRS


def _keys(kind: ValueKind, names: str) -> dict[str, Spec]:
    return dict.fromkeys(names.split(), kind)


_KIND_OF_TYPE: dict[Any, ValueKind] = {
    str: _S,
    bool: _B,
    int: _I,
    float: _F,
    list[str]: _L,
    dict[str, str]: ValueKind.STR_MAP,
    dict[str, list[str]]: ValueKind.STRS_MAP,
    dict[str, Any]: ValueKind.MAP,
}


def _section_of(struct: type) -> dict[str, Any]:
    return {
        field.config_name: _D if field.name.endswith("_ns") else _spec_of(field.type)
        for field in untagged(struct, Tag.NO_CONFIG)
    }


def _spec_of(type_: Any) -> Any:
    type_ = non_optional(type_)
    origin, arguments = get_origin(type_), get_args(type_)
    if type_ in _KIND_OF_TYPE:
        return _KIND_OF_TYPE[type_]
    if origin is Annotated:
        return _spec_of(arguments[0])
    if origin is list:
        return ListOf(_spec_of(arguments[0]))
    if origin is dict:
        return MapOf(_spec_of(arguments[1]))
    return CHECK if type_ is CheckType else _section_of(type_)


CHECK: dict[str, Spec] = _section_of(CheckDefinition)
"""The keys of a `check` definition."""

CHECK_ALIASES = {
    "serviceid": "service_id",
    "scriptargs": "args",
    "dockercontainerid": "docker_container_id",
    "tlsskipverify": "tls_skip_verify",
    "disableredirects": "disable_redirects",
    "deregistercriticalserviceafter": "deregister_critical_service_after",
}
"""Other spellings that Consul accepts in a check."""


def _service_section(*, is_sidecar: bool = False) -> dict[str, Spec]:
    """Returns the keys of `ServiceBody`, and those of later versions, which are reported by name."""
    service = _section_of(ServiceBody)
    service["proxy"]["expose"]["port"] = _I
    for path in UNSUPPORTED:
        *parents, key = path.split(".")
        section: Any = service
        for name in parents:
            section = section[name].section if isinstance(section[name], ListOf) else section[name]
        section[key] = ValueKind.ANY
    if is_sidecar:
        del service["connect"]["sidecar_service"]
    else:
        service["connect"]["sidecar_service"] = _service_section(is_sidecar=True)
    return service


SERVICE = _service_section()
"""The keys of a `service` definition."""

_GOSSIP: dict[str, Spec] = {
    **_keys(_D, "gossip_interval probe_interval probe_timeout"),
    **_keys(_I, "gossip_nodes suspicion_mult retransmit_mult"),
}
_TLS_OF_PORT: dict[str, Spec] = {
    **_keys(_S, "ca_file ca_path cert_file key_file tls_min_version tls_cipher_suites"),
    **_keys(_B, "verify_incoming verify_outgoing verify_server_hostname use_auto_cert"),
}
_CIRCONUS = (
    "circonus_api_app circonus_api_token circonus_api_url circonus_broker_id"
    " circonus_broker_select_tag circonus_check_display_name"
    " circonus_check_force_metric_activation circonus_check_id circonus_check_instance_id"
    " circonus_check_search_tag circonus_check_tags circonus_submission_interval"
    " circonus_submission_url"
)

COMPATIBLE_METRICS = ("disable_compat_1.9", "disable_compat_1.10", "disable_compat_1.11")
"""Keys in `telemetry` whose names contain a dot."""

SECTIONS: dict[str, Spec] = {
    "acl": {
        **_keys(_B, "enabled enable_token_replication enable_key_list_policy"),
        **_keys(_B, "enable_token_persistence msp_disable_bootstrap"),
        **_keys(_D, "policy_ttl role_ttl token_ttl disabled_ttl"),
        **_keys(_S, "down_policy default_policy"),
        "initial_tokens": _keys(_S, "agent dns replication gateway"),
        "tokens": {
            **_keys(_S, "master replication agent_master default agent"),
            **_keys(_S, "initial_management agent_recovery config_file_service_registration dns"),
            "managed_service_provider": ValueKind.MAPS,
        },
    },
    "addresses": _keys(_S, "dns http https grpc grpc_tls"),
    "agent_ca": {"enabled": _B, "cert_ttl": _D},
    "autopilot": {
        **_keys(_B, "cleanup_dead_servers disable_upgrade_migration"),
        **_keys(_D, "last_contact_threshold server_stabilization_time"),
        **_keys(_I, "max_trailing_logs min_quorum"),
        **_keys(_S, "redundancy_zone_tag upgrade_version_tag"),
    },
    "auto_encrypt": {**_keys(_B, "tls allow_tls"), **_keys(_L, "dns_san ip_san")},
    "cache": {"entry_fetch_max_burst": _I, "entry_fetch_rate": _F},
    "connect": {
        **_keys(_B, "enabled enable_mesh_gateway_wan_federation"),
        **_keys(_S, "ca_provider virtual_ip_cidr_v4 virtual_ip_cidr_v6"),
        "ca_config": ValueKind.MAP,
    },
    "dns_config": {
        **_keys(_B, "allow_stale disable_compression enable_truncate only_passing use_cache"),
        **_keys(_B, "enable_additional_node_meta_txt prefer_namespace"),
        **_keys(_I, "a_record_limit udp_answer_limit"),
        **_keys(_D, "max_stale node_ttl recursor_timeout cache_max_age"),
        "recursor_strategy": _S,
        "service_ttl": ValueKind.DURATION_MAP,
        "soa": _keys(_I, "refresh retry expire min_ttl"),
    },
    "gossip_lan": _GOSSIP,
    "gossip_wan": _GOSSIP,
    "http_config": {
        **_keys(_L, "block_endpoints allow_write_http_from"),
        "response_headers": ValueKind.STR_MAP,
        "use_cache": _B,
        "max_header_bytes": _I,
        **_keys(_D, "read_header_timeout read_timeout write_timeout idle_timeout"),
    },
    "limits": {
        **_keys(_I, "http_max_conns_per_client rpc_max_burst rpc_max_conns_per_client"),
        **_keys(_I, "kv_max_value_size txn_max_req_len"),
        **_keys(_D, "https_handshake_timeout rpc_handshake_timeout rpc_client_timeout"),
        "rpc_rate": _F,
        "request_limits": {"mode": _S, **_keys(_F, "read_rate write_rate")},
    },
    "peering": {"enabled": _B},
    "performance": {
        **_keys(
            _D, "leave_drain_time rpc_hold_timeout grpc_keepalive_interval grpc_keepalive_timeout"
        ),
        "raft_multiplier": _I,
        "enable_xds_load_balancing": _B,
    },
    "ports": _keys(
        _I,
        "dns http https serf_lan serf_wan server grpc grpc_tls proxy_min_port proxy_max_port"
        " sidecar_min_port sidecar_max_port expose_min_port expose_max_port",
    ),
    "raft_boltdb": ValueKind.MAP,
    "raft_logstore": {
        "backend": _S,
        "disable_log_cache": _B,
        "verification": {"enabled": _B, "interval": _D},
        "boltdb": {"no_freelist_sync": _B},
        "wal": {"segment_size_mb": _I},
    },
    "reporting": {"license": {"enabled": _B}, "snapshot_retention_time": _D},
    "rpc": {"enable_streaming": _B},
    "telemetry": {
        **_keys(_S, f"{_CIRCONUS} dogstatsd_addr metrics_prefix statsd_address statsite_address"),
        **_keys(_B, "disable_hostname filter_default enable_host_metrics retry_failed_connection"),
        **_keys(_B, f"disable_per_tenancy_usage_metrics {' '.join(COMPATIBLE_METRICS)}"),
        **_keys(_L, "dogstatsd_tags prefix_filter"),
        "prometheus_retention_time": _D,
    },
    "tls": dict.fromkeys(("defaults", "internal_rpc", "https", "grpc"), _TLS_OF_PORT),
    "ui_config": {
        "enabled": _B,
        **_keys(_S, "dir content_path metrics_provider metrics_provider_options_json"),
        "metrics_provider_files": _L,
        "metrics_proxy": {
            "base_url": _S,
            "add_headers": ListOf({"name": _S, "value": _S}),
            "path_allowlist": _L,
        },
        "dashboard_url_templates": ValueKind.STR_MAP,
    },
    "unix_sockets": _keys(_S, "group mode user"),
    "xds": {"update_max_per_second": _F},
}

FIXED: dict[str, Spec] = {
    **_keys(_D, "acl_disabled_ttl ae_interval check_deregister_interval_min check_reap_interval"),
    **_keys(_S, "revision version version_prerelease"),
    **_keys(_I, "segment_limit segment_name_limit"),
    "sync_coordinate_interval_min": _D,
    "sync_coordinate_rate_target": _F,
    "consul": ValueKind.MAP,
}
"""Keys that Consul reads, but replaces by its own values."""

ROOT: dict[str, Spec] = {
    **SECTIONS,
    **FIXED,
    **_keys(
        _S,
        "acl_agent_master_token acl_agent_token acl_datacenter acl_default_policy acl_down_policy"
        " acl_master_token acl_replication_token acl_token advertise_addr advertise_addr_ipv4"
        " advertise_addr_ipv6 advertise_addr_wan advertise_addr_wan_ipv4 advertise_addr_wan_ipv6"
        " bind_addr ca_file ca_path cert_file client_addr domain alt_domain data_dir datacenter"
        " encrypt key_file log_level log_file node_id node_name pid_file primary_datacenter"
        " serf_lan serf_wan server_name syslog_facility tls_cipher_suites tls_min_version"
        " ui_content_path ui_dir segment license_path partition default_intention_policy",
    ),
    **_keys(
        _B,
        "acl_enable_key_list_policy bootstrap disable_anonymous_signature disable_coordinates"
        " disable_host_node_id disable_http_unprintable_char_filter disable_keyring_file"
        " disable_remote_exec disable_update_check discard_check_output enable_acl_replication"
        " enable_agent_tls_for_checks enable_central_service_config enable_debug"
        " enable_script_checks enable_local_script_checks enable_syslog encrypt_verify_incoming"
        " encrypt_verify_outgoing leave_on_terminate log_json rejoin_after_leave server"
        " skip_leave_on_interrupt tls_prefer_server_cipher_suites translate_wan_addrs ui"
        " verify_incoming verify_incoming_https verify_incoming_rpc verify_outgoing"
        " verify_server_hostname non_voting_server acl_enforce_version_8"
        " auto_reload_config raft_prevote_disabled read_replica use_streaming_backend"
        " disable_kv_key_validation enable_xds_load_balancing",
    ),
    **_keys(
        _I,
        "bootstrap_expect check_output_max_size log_rotate_bytes log_rotate_max_files protocol"
        " raft_protocol raft_snapshot_threshold raft_trailing_logs retry_max retry_max_wan",
    ),
    **_keys(
        _D,
        "acl_ttl advertise_reconnect_timeout check_update_interval default_query_time discovery_max_stale"
        " federation_state_prune_interval log_rotate_duration max_query_time primary_gateways_interval"
        " raft_snapshot_interval reconnect_timeout reconnect_timeout_wan retry_interval"
        " retry_interval_wan server_rejoin_age_max session_ttl_min"
        " federation_state_anti_entropy_sync_interval",
    ),
    **_keys(
        _L,
        "recursors primary_gateways retry_join retry_join_wan serf_lan_allowed_cidrs"
        " serf_wan_allowed_cidrs start_join start_join_wan experiments",
    ),
    **_keys(ValueKind.STR_MAP, "node_meta tagged_addresses cloud"),
    "locality": _keys(_S, "region zone"),
    # These blocks may be repeated, which Consul refuses
    "check": ListOf(CHECK),
    "checks": ListOf(CHECK),
    "service": ListOf(SERVICE),
    "services": ListOf(SERVICE),
    "watches": ValueKind.MAPS,
    "segments": ValueKind.MAPS,
    "audit": {
        **_keys(_B, "enabled rpc_enabled"),
        "sink": MapOf(
            {
                **_keys(_S, "type format path delivery_guarantee mode"),
                **_keys(_I, "rotate_bytes rotate_max_files"),
                "rotate_duration": _D,
            }
        ),
    },
    "auto_config": {
        "enabled": _B,
        **_keys(_S, "intro_token intro_token_file"),
        **_keys(_L, "server_addresses dns_sans ip_sans"),
        "authorization": {
            "enabled": _B,
            "static": {
                "allow_reuse": _B,
                **_keys(_S, "bound_issuer jwks_url jwks_ca_cert"),
                **_keys(_S, "oidc_discovery_url oidc_discovery_ca_cert"),
                **_keys(_L, "bound_audiences claim_assertions"),
                **_keys(_L, "jwt_supported_algs jwt_validation_pub_keys"),
                **_keys(_D, "expiration_leeway not_before_leeway clock_skew_leeway"),
                **_keys(ValueKind.STR_MAP, "claim_mappings list_claim_mappings"),
            },
        },
    },
    "snapshot_agent": {
        "snapshot": {
            **_keys(_D, "interval timeout"),
            "retain": _I,
            "local_scratch_path": _S,
            **_keys(ValueKind.ANY, "stale service deregister_after lock_key max_failures"),
        },
        "local_storage": {"path": _S},
        "aws_storage": {
            **_keys(_S, "access_key_id secret_access_key session_token"),
            **_keys(_S, "s3_bucket s3_key_prefix s3_region s3_endpoint s3_ca_file s3_kms_key"),
            **_keys(_B, "s3_force_path_style s3_server_side_encryption s3_enable_kms"),
            **_keys(_S, "s3_static_snapshot_name iam_endpoint sts_endpoint"),
            **_keys(_S, "role_arn role_session_name web_identity_token_file"),
        },
        **_keys(
            ValueKind.ANY,
            "http_addr token datacenter ca_file ca_path cert_file key_file license_path"
            " tls_server_name login log azure_blob_storage google_storage",
        ),
    },
    "config_entries": {"bootstrap": ValueKind.MAPS},
}
