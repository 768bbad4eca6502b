"""The settings of the HTTP interface."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from ipaddress import IPv4Network, IPv6Network
from typing import Any

from msgspec import Struct, field

from proconsul.config.model import UiMetrics
from proconsul.util import defaults


class HttpApiConfig(Struct, frozen=True):
    """What the configuration says about the HTTP interface."""

    datacenter: str
    node_name: str
    default_token: Any = ""
    """The token for requests without one (`acl.tokens.default`): text, or a callable giving it."""
    response_headers: Mapping[str, str] = field(default_factory=dict)
    allow_write_from: tuple[IPv4Network | IPv6Network, ...] = ()
    block_endpoints: tuple[str, ...] = ()
    kv_value_bytes_max: int = defaults.KV_VALUE_BYTES_MAX
    txn_bytes_max: int = defaults.KV_VALUE_BYTES_MAX
    discovery_max_stale_ns: int = 0
    prometheus_retention_s: float = 0.0
    """Prometheus output is refused unless positive, as in Consul."""
    dev_mode: bool = False
    """True if all JSON is indented."""
    translate_wan_addrs: bool = False
    unprintable_paths_allowed: bool = False
    validates_keys: bool = True
    acls_enabled: bool = False
    default_policy_allows: bool = True
    """`acl.default_policy`, which every response tells the client."""
    down_policy: str = defaults.ACL_DOWN_POLICY
    primary_datacenter: Callable[[], str] = lambda: ""
    """Returns the current primary."""
    coordinates_disabled: bool = False
    dns_domains: tuple[str, ...] = ("consul.",)
    """The domains of DNS: `domain` and `alt_domain`."""
    wan_join_disabled: bool = False
    """True if the datacenters are joined through mesh gateways."""
    enable_debug: bool = False
    """True if profiles are available even without ACLs."""
    console_path: str = ""
    """The path to which `/` redirects. It is empty if the console is disabled."""
    ui_metrics: Callable[[], UiMetrics] = UiMetrics
    """Returns the current settings of the metrics proxy."""
    use_cache: bool = True
    """True if `?cached` is answered from the agent's cache."""
