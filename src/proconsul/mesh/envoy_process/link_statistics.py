"""The statistics that a mesh gateway omits for its links to other datacenters (docs/design/tunnels.md).

Envoy has about 120 statistics for each cluster, and tries each tag's expression on each of them before it
starts. A relay has up to seven clusters for a datacenter. The clusters of services keep all statistics.

With 100 outbound-only sites and two relays, Envoy's extraction of tags takes 10 s of a slow core. It takes
7 s with `-omit-deprecated-tags`, and 2 s with `envoy_stats_config_json = "{}"`.
"""

from typing import Any

from proconsul.domain.federation.gateway_banner import BANNER_NODE

_ROUTES = r"[^.]+\.internal\.[^.]+\.consul|server\.[^.]+\.consul"
"""The clusters that Consul has, too."""
_RELAYING = rf"transit~({_ROUTES})"
_AUXILIARY = rf"splicer~|[^.]+\.{BANNER_NODE}\.server\."
_UNUSED = (
    r"assignment_|circuit_breakers\.high|lb_(local|recalculate|subsets|zone)|original_dst|retry_or",
    r"circuit_breakers\.default\.(cx_pool|rq_retry)|health_check\.(degraded|passive|verify)",
    r"membership_(degraded|excluded)|upstream(\.proxyprotocol|_http3|_internal_redirect)",
    "upstream_cx_(close_notify|connect_with_0_rtt|http|max_|pool_|preconnect|protocol)",
    "upstream_rq_(0rtt|completed|maintenance|max_|per_try|retry_|timeout|[rt]x_reset)",
    r"\w+\.total_match|init_|max_host|update_(attempt|duration|empty|no_|time)|version|warming",
    r"circuit_breakers\.default\.rq_open|upstream_(queue|rq_per_cx)",
)
"""The beginnings of the statistics of Envoy's bookkeeping, and of features that routes lack, such as HTTP."""
_DETAILS = (
    "bind_|circuit_|lb_|membership_change|update_",
    r"client_ssl|ssl\.(ocsp|session|was_|no_)|health_check\.(attempt|healthy|network)",
    "upstream_cx_(connect_(attempts|ms|timeout)|destroy|idle|length|[rt]x_bytes_buffered)",
    "upstream_(flow|rq_(cancelled|pending_(active|failure|total)|retry|total))",
)
"""`upstream_cx_total` has to stay, because Envoy chooses the interval of its checks by it."""


def statistics_matcher() -> dict[str, Any]:
    """Returns the `stats_matcher` of a mesh gateway, in Envoy's JSON form."""
    omitted = (
        rf"({_ROUTES})\.({'|'.join(_UNUSED)})",
        rf"({_RELAYING})\.({'|'.join(_UNUSED + _DETAILS)})",
        _AUXILIARY,
    )
    patterns = [{"safe_regex": {"regex": rf"cluster\.({start}).*"}} for start in omitted]
    return {"exclusion_list": {"patterns": patterns}}
