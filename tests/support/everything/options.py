"""The list of optional features. The profile has all of them, and each history draws some.

`tests/unit/test_optional_features.py` fails if the product has a switch that is neither here nor in
`left_out.toml`.
"""

import json
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from tests.support.age_keys import PUBLIC_KEY
from tests.support.extension_entries import lua, override

_NORMALIZATION = "HTTP.Incoming.RequestNormalization"
_SUITES = ["TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384"]


@dataclass(frozen=True)
class Option:
    """One optional feature. The keys of its mappings are dotted paths."""

    settings: Mapping[str, Any] = field(default_factory=dict)
    """The settings of all agents. "{data}" stands for the data directory."""
    server_settings: Mapping[str, Any] = field(default_factory=dict)
    mesh: Mapping[str, Any] = field(default_factory=dict)
    proxy_defaults: Mapping[str, Any] = field(default_factory=dict)
    uses: tuple[str, ...] = ()
    """The further switches that the profile's commands turn on for it."""
    is_layout: bool = False
    """True if a history has it in the shapes of its datacenters, which are drawn with its steps."""


OPTIONS = {
    "audit": Option({"audit.enabled": True, "audit.sink.NAME.path": "{data}/audit.json"}),
    "scheduled-snapshots": Option(
        server_settings={"snapshot_agent.snapshot.interval": "1m"}, uses=("setup -snapshots",)
    ),
    "encrypted-snapshots": Option(
        server_settings={"snapshot_agent.snapshot.encrypt_to": [PUBLIC_KEY]}
    ),
    "request-limits": Option(
        {"limits.rpc_rate": 500},
        server_settings={
            "limits.request_limits.mode": "enforcing",
            "limits.request_limits.read_rate": 500,
            "limits.request_limits.write_rate": 100,
        },
    ),
    "caches": Option(
        {"dns_config.use_cache": True, "cache.entry_fetch_rate": 10, "discovery_max_stale": "5s"}
    ),
    "key-list-policy": Option({"acl.enable_key_list_policy": True}),
    "intention-policy": Option({"default_intention_policy": "deny"}),
    "metrics": Option({"telemetry.prometheus_retention_time": "1m", "enable_debug": True}),
    "remote-discovery": Option({"acl.enable_remote_discovery": True}),
    "local-writes": Option({"http_config.allow_write_http_from": ["127.0.0.0/8"]}),
    "extensions": Option(
        proxy_defaults={
            "EnvoyExtensions": [
                lua(),
                override("outbound cluster", "/per_connection_buffer_limit_bytes", 65536),
            ]
        },
        uses=("builtin/lua", "builtin/property-override", "builtin/ext-authz"),
    ),
    "access-logs": Option(proxy_defaults={"AccessLogs.Enabled": True}),
    "mesh-destinations-only": Option(mesh={"TransparentProxy.MeshDestinationsOnly": True}),
    "validate-clusters": Option(mesh={"ValidateClusters": True}),
    "incoming-tls": Option(
        {"tls.defaults.tls_ecdh_curves": "X25519,P-256"},
        mesh={
            "TLS.Incoming.ECDHCurves": ["X25519", "P-256"],
            "TLS.Incoming.TLSMinVersion": "TLSv1_3",
            "TLS.Incoming.TLSMaxVersion": "TLSv1_3",
        },
    ),
    "outgoing-tls": Option(
        mesh={
            "TLS.Outgoing.TLSMinVersion": "TLSv1_2",
            "TLS.Outgoing.TLSMaxVersion": "TLSv1_3",
            "TLS.Outgoing.CipherSuites": _SUITES,
            "TLS.Outgoing.ECDHCurves": ["X25519", "P-256", "P-384"],
        }
    ),
    "sanitize-client-cert": Option(mesh={"HTTP.SanitizeXForwardedClientCert": True}),
    "normalization": Option(
        mesh={
            f"{_NORMALIZATION}.MergeSlashes": True,
            f"{_NORMALIZATION}.PathWithEscapedSlashesAction": "REJECT_REQUEST",
            f"{_NORMALIZATION}.HeadersWithUnderscoresAction": "REJECT_REQUEST",
        }
    ),
    "peer": Option(mesh={"Peering.PeerThroughMeshGateways": True}, uses=("exported-services",)),
    "edge": Option(uses=("api-gateway", "bound-api-gateway", "tcp-route", "http-route")),
    "shared-keys": Option(uses=("shared-keys",)),
    "read-replica": Option(uses=("setup -read-replica", "read_replica"), is_layout=True),
    "relays": Option(uses=("invite -spoke",), is_layout=True),
    "branch": Option(uses=("invite -branch", "invite -full"), is_layout=True),
    "outbound-only": Option(uses=("invite -outbound-only",), is_layout=True),
    "often-offline": Option(uses=("invite -often-offline",), is_layout=True),
}


def write_settings(names: Iterable[str], directory: Path, *, is_server: bool) -> None:
    """Adds the settings of these options to the files that `setup -dir DIRECTORY` has written."""
    settings: dict[str, Any] = {}
    for name in names:
        settings |= OPTIONS[name].settings
        settings |= OPTIONS[name].server_settings if is_server else {}
    text = _hcl(_nested(settings)).replace("{data}", str(directory / "data"))
    (directory / "config/zz-options.hcl").write_text(text)


def config_entries(names: Iterable[str]) -> list[dict[str, Any]]:
    """Returns the config entries of these options, which branches get in full."""
    mesh: dict[str, Any] = {}
    defaults: dict[str, Any] = {}
    for name in names:
        mesh |= OPTIONS[name].mesh
        defaults |= OPTIONS[name].proxy_defaults
    if mesh:
        mesh |= {"Kind": "mesh"}
    if defaults:  # The entry replaces that of `setup`, which has the mode.
        defaults |= {"Kind": "proxy-defaults", "Name": "global", "MeshGateway.Mode": "local"}
    return [_nested(entry | {"Meta.branches": "*"}) for entry in (mesh, defaults) if entry]


def _nested(values: Mapping[str, Any]) -> dict[str, Any]:
    tree: dict[str, Any] = {}
    for path, value in values.items():
        *parents, name = path.split(".")
        node = tree
        for parent in parents:
            node = node.setdefault(parent, {})
        node[name] = value
    return tree


def _hcl(tree: Mapping[str, Any]) -> str:
    return "".join(
        f"{key} {{\n{_hcl(value)}}}\n"
        if isinstance(value, dict)
        else f"{key} = {json.dumps(value)}\n"
        for key, value in tree.items()
    )
