"""Decides which config entries and intentions a branch gets, and which of their fields.

Any service may run in a branch, so it gets the protocols, routes and intentions of all. Intentions for a
called datacenter or group arrive as ordinary ones if they apply there, and otherwise not at all. It does not
get the fields in which operators keep credentials, unless the entry's `Meta` names it. A kind or a field that
is not listed here is withheld. The result changes only with the entries, so it needs no index of its own.

The primary cannot select entries by the services that a branch runs, since a hostile one would claim them
all.
"""

import json
from collections.abc import Iterable, Sequence, Set
from copy import replace
from typing import Any

from msgspec import UNSET, Struct
from msgspec.structs import asdict

from proconsul.domain.enrolment.grants import MANAGED_BY
from proconsul.domain.enrolment.namesakes import Choices
from proconsul.domain.mesh.called_sites import FindGroup, entry_enforced_in
from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.config_entries.disconnects import disconnects_for_branch
from proconsul.domain.mesh.config_entries.extensions.scope import placeholders
from proconsul.domain.mesh.config_entries.jwt_provider import JWTForwardingConfig, claim_headers
from proconsul.domain.mesh.config_entries.service_intentions import SourceIntention
from proconsul.domain.mesh.config_entries.service_router import ServiceRoute
from proconsul.domain.mesh.config_entries.upstream_config import UpstreamSettings
from proconsul.domain.mesh.intentions import types as ixn

SHARED_WITH = "branches"
"""The key in `Meta` whose value lists the branches that get the whole entry: "shop7,shop8", or "*"."""
WITHHELD = "withheld-from-branch"
"""The key in the `Meta` of a copy that lists the fields in which it behaves differently.
It is also the description of a source that only the copy denies."""
CLAIM_SENDERS = "api-gateways"
"""The key in the `Meta` of a result of `claim_placeholders`. Its value is a JSON list of names."""

_COMMON = "kind name create_index modify_index"
_PROXIES = "mode transparent_proxy mutual_tls_mode mesh_gateway expose envoy_extensions"
_FIELDS = {
    c.MESH: "transparent_proxy allow_enabling_permissive_mutual_tls validate_clusters tls http peering",
    c.PROXY_DEFAULTS: f"{_PROXIES} config access_logs",
    c.SERVICE_DEFAULTS: f"{_PROXIES} protocol external_sni upstream_config destination"
    " max_inbound_connections local_connect_timeout_ms local_request_timeout_ms"
    " balance_inbound_connections max_request_headers_kb",
    c.SERVICE_RESOLVER: "default_subset subsets redirect failover connect_timeout_ns"
    " request_timeout_ns load_balancer",
    c.SERVICE_SPLITTER: "splits",
    c.SERVICE_ROUTER: "routes",
    c.SERVICE_FAILOVER: "mode mesh_only datacenters separate",
    c.SERVICE_INTENTIONS: "sources namespace partition",
}
_TEXT_SETTINGS = {
    "protocol", "bind_address", "balance_inbound_connections", "envoy_dns_discovery_type",
    "envoy_prometheus_bind_addr", "envoy_stats_bind_addr", "envoy_stats_flush_interval",
    "envoy_stats_tags", "envoy_statsd_url", "envoy_dogstatsd_url",
}  # fmt: skip
"""What is kept of the free-form `Config` of `proxy-defaults`, besides numbers and switches."""


def _no_group(_name: str) -> None:
    return None


def entry_for(
    entry: c.ConfigEntry,
    branch: str,
    branches: Set[str] = frozenset(),
    find_group: FindGroup = _no_group,
) -> c.ConfigEntry | None:
    """Returns the branch's copy of an entry, or None if it gets none. `branches` names all branches.

    The requests of `intention disconnect` are always included. They have only names, like intentions.
    """
    if entry.KIND == c.DEVICES:  # No `Meta` shows a site's addresses to another one.
        return replace(entry, meta=None) if entry.name == branch else None
    if isinstance(entry, c.DatacenterGroupConfigEntry):
        is_shared = shared_with(entry) & {branch, c.WILDCARD}
        return entry if is_shared else entry.for_branch(branch, branches)
    if isinstance(entry, c.ServiceIntentionsConfigEntry) and entry.has_scopes:
        entry = entry_enforced_in(entry, find_group, branch, is_branch=True)
        if not entry.sources:
            return None
    if isinstance(entry, c.MeshConfigEntry):
        entry = entry.resolved_for(branch, find_group, is_branch=True)
    copy = _disclosed(entry, branch)
    if copy and entry.KIND == c.MESH:
        requests = disconnects_for_branch(entry.meta, branches - {branch})
        return replace(copy, meta=(copy.meta or {}) | requests or None)
    return copy


def distinguished(
    entry: c.ConfigEntry, branches: Set[str], find_group: FindGroup = _no_group
) -> Set[str]:
    """Returns the branches that may get their own copy from `entry_for`. All others get the same one."""
    names_sites = entry.KIND in (c.MESH, c.SHARED_KEYS, c.DATACENTER_GROUP)
    named = {entry.name} if entry.KIND == c.DEVICES else shared_with(entry)
    if isinstance(entry, c.ServiceIntentionsConfigEntry):
        named.update(source.destination_datacenter or "" for source in entry.sources or ())
        for group in filter(None, map(find_group, entry.named_groups())):
            named.update(group.named_datacenters())
    return branches if names_sites else named & branches


def _disclosed(entry: c.ConfigEntry, branch: str) -> c.ConfigEntry | None:
    if entry.KIND in c.LOCAL_KINDS or has_private_key(entry):
        return None
    if isinstance(entry, c.SharedKeysConfigEntry):  # It does not learn who else gets the keys.
        copy = replace(entry, datacenters=[branch], all_branches=False, meta=None)
        return copy if entry.includes(branch, is_branch=True) else None
    if shared_with(entry) & {branch, c.WILDCARD}:
        return entry
    if entry.KIND not in _FIELDS:
        return None
    if Choices.of(entry):  # The mark keeps a branch's own service from failing over to a namesake.
        return replace(entry, meta=MANAGED_BY)
    entry = _without_notes(entry)
    reduced = _only(_without_credentials(entry), f"{_COMMON} {_FIELDS[entry.KIND]}")
    names = zip(entry.__struct_fields__, entry.__struct_encode_fields__, strict=True)
    changed = [
        shown
        for name, shown in names
        if getattr(entry, name) and getattr(entry, name) != getattr(reduced, name)
    ]
    return replace(reduced, meta={WITHHELD: ",".join(changed)} if changed else None)


def claim_placeholders(entries: Sequence[c.ConfigEntry]) -> list[c.JWTProviderConfigEntry]:
    """Returns a provider without keys for each header with claims, so that a branch removes forged ones.

    They disclose only the names of these headers and of the API gateways, and verify no token.
    """
    providers = (entry for entry in entries if isinstance(entry, c.JWTProviderConfigEntry))
    gateways = sorted(entry.name for entry in entries if entry.KIND == c.API_GATEWAY)
    return [
        c.JWTProviderConfigEntry(
            kind=c.JWT_PROVIDER,
            name=f"{WITHHELD}~{header}",
            meta={CLAIM_SENDERS: json.dumps(gateways)},
            forwarding=JWTForwardingConfig(header),
        )
        for header in sorted(claim_headers(providers))
    ]


def claim_senders(providers: Iterable[c.JWTProviderConfigEntry]) -> set[str]:
    """Returns the gateways that the results of `claim_placeholders` among a branch's providers name."""
    marks = (entry.meta or {} for entry in providers if not entry.json_web_key_set)
    return {name for meta in marks for name in json.loads(meta.get(CLAIM_SENDERS, "[]"))}


def intention_for(intention: ixn.Intention) -> ixn.Intention:
    """Returns a branch's copy of an intention in the form of Consul 1.8, which has no conditions."""
    return ixn.with_hash(replace(intention, description="", meta={}))


def shared_with(entry: c.ConfigEntry) -> set[str]:
    """Returns the names of the branches in the entry's `Meta`, which may include "*"."""
    names = (entry.meta or {}).get(SHARED_WITH, "").split(",")
    return {name.strip().lower() for name in names} - {""}


def has_private_key(entry: c.ConfigEntry) -> bool:
    """Returns True for an inline certificate, and for a JWT provider whose key can sign tokens."""
    if entry.KIND == c.INLINE_CERTIFICATE:
        return True
    keys = entry.json_web_key_set if isinstance(entry, c.JWTProviderConfigEntry) else None
    return bool(keys and keys.local and keys.local.has_secret_key())


def _only[StructT: Struct](struct: StructT, names: str) -> StructT:
    values = asdict(struct)
    return type(struct)(**{name: values[name] for name in names.split()})


def _without_notes(entry: c.ConfigEntry) -> c.ConfigEntry:
    if isinstance(entry, c.ServiceIntentionsConfigEntry):
        sources = [
            replace(source, description="", legacy_meta=source.legacy_meta and {})
            for source in entry.sources or ()
        ]
        entry = replace(entry, sources=sources)
    return replace(entry, meta=None)


def _without_credentials(entry: c.ConfigEntry) -> c.ConfigEntry:
    """Removes the values of headers, raw Envoy configuration and JWT requirements."""
    if isinstance(entry, c.ProxyConfigEntry | c.ServiceConfigEntry) and entry.envoy_extensions:
        entry = replace(entry, envoy_extensions=placeholders(entry.envoy_extensions) or UNSET)
    match entry:
        case c.ProxyConfigEntry(config=config) if config:
            kept = {key: value for key, value in config.items() if _is_plain_setting(key, value)}
            return replace(entry, config=kept)
        case c.ServiceConfigEntry(upstream_config=upstreams) if upstreams:
            defaults = upstreams.defaults and _without_raw(upstreams.defaults)
            overrides = upstreams.overrides and list(map(_without_raw, upstreams.overrides))
            return replace(
                entry, upstream_config=replace(upstreams, defaults=defaults, overrides=overrides)
            )
        case c.ServiceSplitterConfigEntry():
            return replace(entry, splits=list(map(_without_headers, entry.splits or ())))
        case c.ServiceRouterConfigEntry():
            return replace(entry, routes=list(filter(None, map(_route, entry.routes or ()))))
        case c.ServiceIntentionsConfigEntry() if entry.jwt and entry.jwt.providers:
            return replace(entry, sources=list(map(_denied, entry.sources or ())), jwt=None)
        case c.ServiceIntentionsConfigEntry():
            return replace(entry, sources=list(map(_source, entry.sources or ())))
        case _:
            return entry


def _is_plain_setting(key: str, value: object) -> bool:
    if str(key).lower() in _TEXT_SETTINGS or isinstance(value, int | float):
        return True
    return value in ("true", "false") or (str(key).endswith("_ms") and str(value).isdecimal())


def _without_raw(settings: UpstreamSettings) -> UpstreamSettings:
    return replace(settings, envoy_listener_json="", envoy_cluster_json="")


def _without_headers(target: Any) -> Any:
    """Takes a split, or the destination of a route."""
    if target and (target.request_headers or target.response_headers):
        return replace(target, request_headers=UNSET, response_headers=UNSET)
    return target


def _route(route: ServiceRoute) -> ServiceRoute | None:
    http = route.match.http if route.match else None
    if http and (_compares_values(http.header) or _compares_values(http.query_param)):
        return None
    return replace(route, destination=_without_headers(route.destination))


def _source(source: SourceIntention) -> SourceIntention:
    """Denies a source with a withheld condition, since leaving the condition out could allow a call."""
    for permission in source.permissions or ():
        if permission.jwt or (permission.http and _compares_values(permission.http.header)):
            return _denied(source)
    return source


def _denied(source: SourceIntention) -> SourceIntention:
    if source.action == ixn.DENY:
        return source
    return replace(source, action=ixn.DENY, permissions=None, description=WITHHELD)


def _compares_values(matchers: list[Any] | None) -> bool:
    """Returns False if the matchers only test whether headers or parameters are present."""
    return any(
        isinstance(value, str) and value and field != "name"
        for matcher in matchers or ()
        for field, value in asdict(matcher).items()
    )
