"""Lets Envoy verify the tokens of `jwt-provider` entries.

The filter rejects no request. It records the claims of valid tokens, and the RBAC rules require them. If the
filter or its keys are missing, no claims are recorded, and the request is denied.

If Envoy cannot load `Local` keys, the agent logs that. The proxy then accepts no token of such providers, and
writes no access logs. The operator has to correct the entry, or correct the file and restart Envoy.
"""

from base64 import b64decode
from collections.abc import Iterable, Sequence
from copy import replace

from envoy.config.core.v3.base_pb2 import DataSource
from envoy.config.listener.v3.listener_pb2 import Listener
from envoy.config.rbac.v3.rbac_pb2 import Permission
from envoy.extensions.filters.http.jwt_authn.v3 import config_pb2
from envoy.extensions.filters.network.http_connection_manager.v3.http_connection_manager_pb2 import (
    HttpConnectionManager,
)
from envoy.type.matcher.v3.value_pb2 import ValueMatcher

from proconsul.domain.mesh.config_entries import jwt_provider as p
from proconsul.domain.mesh.config_entries.intention_permissions import IntentionJWTRequirement
from proconsul.mesh.envoy import clusters, tls
from proconsul.mesh.envoy.assembly import Part
from proconsul.mesh.envoy.clusters import duration
from proconsul.mesh.envoy.endpoints import ClusterEndpoint, Priority, assignment
from proconsul.mesh.envoy.resources import XdsResource, edit_configs
from proconsul.util.address import is_ip

JWT_FILTER = "envoy.filters.http.jwt_authn"
_FETCH_TIMEOUT_S = 5.0


def authentication(providers: Sequence[p.JWTProviderConfigEntry]) -> config_pb2.JwtAuthentication:
    """Returns the settings of a filter that tries every provider. There must be at least one."""
    every = config_pb2.JwtRequirement()
    for entry in providers:
        attempt = every if len(providers) == 1 else every.requires_all.requirements.add()
        attempt.requires_any.requirements.add(provider_name=entry.name)
        attempt.requires_any.requirements.add().allow_missing_or_failed.SetInParent()
    return config_pb2.JwtAuthentication(
        providers={entry.name: provider_settings(entry) for entry in providers},
        rules=[{"match": {"prefix": ""}, "requires": every}],
    )


def with_keyless_fallback(resource: XdsResource) -> XdsResource:
    """Returns the listener with a fallback in which providers with local keys accept no token.

    Envoy rejects a whole listener if it cannot load such keys. It would then keep the earlier intentions of
    all TCP services on that listener.
    """
    if JWT_FILTER.encode() not in resource.body:
        return resource
    listener = Listener.FromString(resource.body)
    filters = (filter_ for chain in listener.filter_chains for filter_ in chain.filters)
    for manager in edit_configs(filters, HttpConnectionManager):
        for settings in edit_configs(manager.http_filters, config_pb2.JwtAuthentication):
            drop_local_keys(settings.providers.values())
    fallback = XdsResource.of(resource.name, listener)
    return resource if fallback == resource else replace(resource, fallback=fallback)


def drop_local_keys(providers: Iterable[config_pb2.JwtProvider]) -> None:
    """Makes the providers with local keys accept no token."""
    unreachable = config_pb2.RemoteJwks(
        http_uri={"uri": "http://keys.invalid/", "cluster": "no~keys", "timeout": duration(1)}
    )
    for provider in providers:
        if provider.HasField("local_jwks"):
            # The provider must stay, because it removes forged payload headers.
            provider.remote_jwks.CopyFrom(unreachable)


def token_condition(required: IntentionJWTRequirement) -> Permission:
    """Returns the RBAC condition that a request has a token of one of the providers, with its claims."""
    choices = []
    for provider in required.providers or ():
        conditions = [_claim(provider.name, [], ValueMatcher(present_match=True))]
        conditions += (
            _claim(
                provider.name, claim.path or [], ValueMatcher(string_match={"exact": claim.value})
            )
            for claim in provider.verify_claims or ()
        )
        choices.append(Permission(and_rules={"rules": conditions}))
    return Permission(or_rules={"rules": choices})


def _claim(provider: str, path: list[str], value: ValueMatcher) -> Permission:
    if not all(path):  # Envoy would reject the rules, and keep the earlier ones
        return Permission(not_rule={"any": True})
    claim = Permission(
        sourced_metadata={"metadata_matcher": {"filter": JWT_FILTER, "value": value}}
    )
    for key in (f"jwt_payload_{provider}", *path):
        claim.sourced_metadata.metadata_matcher.path.add(key=key)
    return claim


def provider_settings(entry: p.JWTProviderConfigEntry) -> config_pb2.JwtProvider:
    """Returns how Envoy finds and verifies a provider's tokens. Raises `InvalidEntryError`."""
    entry.validate()  # a primary that runs Consul accepts more
    provider = config_pb2.JwtProvider(
        issuer=entry.issuer,
        audiences=entry.audiences,
        payload_in_metadata=f"jwt_payload_{entry.name}",
        clock_skew_seconds=entry.clock_skew_seconds,
        jwt_cache_config={"jwt_cache_size": cache.size} if (cache := entry.cache_config) else None,
    )
    keys = entry.json_web_key_set or p.JSONWebKeySet()
    if keys.remote:
        provider.remote_jwks.CopyFrom(_remote_keys(entry.name, keys.remote))
    elif keys.local and keys.local.filename:
        provider.local_jwks.filename = keys.local.filename
    elif keys.local:
        provider.local_jwks.inline_bytes = b64decode(keys.local.jwks)
    for location in entry.locations or ():
        if header := location.header:
            provider.from_headers.add(name=header.name, value_prefix=header.value_prefix)
            provider.forward |= header.forward
        elif location.query_param:
            provider.from_params.append(location.query_param.name)
        elif location.cookie:
            provider.from_cookies.append(location.cookie.name)
    if entry.forwarding:
        provider.forward_payload_header = entry.forwarding.header_name
        provider.pad_forward_payload_header = entry.forwarding.pad_forward_payload_header
    return provider


def _remote_keys(provider: str, remote: p.RemoteJWKS) -> config_pb2.RemoteJwks:
    timeout = duration(remote.request_timeout_ms / 1000 or _FETCH_TIMEOUT_S)
    keys = config_pb2.RemoteJwks(
        http_uri={"uri": remote.uri, "cluster": f"jwks_cluster_{provider}", "timeout": timeout},
        async_fetch={"fast_listener": remote.fetch_asynchronously},
    )
    if remote.cache_duration_ns:
        keys.cache_duration.CopyFrom(duration(remote.cache_duration_ns / 1e9))
    if retries := remote.retry_policy:
        keys.retry_policy.num_retries.value = retries.num_retries
        if wanted := retries.retry_policy_back_off:
            backoff = keys.retry_policy.retry_back_off
            base_ns = wanted.base_interval_ns or p.BACKOFF_BASE_NS
            backoff.base_interval.CopyFrom(duration(base_ns / 1e9))
            backoff.max_interval.CopyFrom(duration((wanted.max_interval_ns or 10 * base_ns) / 1e9))
    return keys


def keys_cluster(entry: p.JWTProviderConfigEntry) -> Part:
    """Yields the cluster from which Envoy downloads a provider's keys, unless they are local."""
    entry.validate()
    remote = entry.json_web_key_set.remote if entry.json_web_key_set else None
    if remote is None:
        return
    (host, port) = remote.address()
    wanted = remote.jwks_cluster or p.JWKSCluster()
    timeout_s = wanted.connect_timeout_ns / 1e9 or clusters.CONNECT_TIMEOUT_S
    cluster = clusters.new_cluster(f"jwks_cluster_{entry.name}", timeout_s)
    cluster.type = cluster.DiscoveryType.Value(wanted.discovery_type or "STRICT_DNS")
    cluster.dns_lookup_family = cluster.V4_PREFERRED
    if wanted.discovery_type == "STATIC" and not is_ip(host):  # Envoy would reject the cluster
        cluster.type = cluster.STRICT_DNS
    endpoints, _ = assignment(cluster.name, (Priority((ClusterEndpoint(host, port),)),))
    cluster.load_assignment.MergeFromString(endpoints.body)
    if remote.uri.startswith("https://"):
        cluster.transport_socket.CopyFrom(
            tls.calling_host(host, _roots(remote.trusted_ca()), sends_sni=remote.use_sni)
        )
    yield XdsResource.of(cluster.name, cluster)


def _roots(trusted: p.JWKSTrustedCA) -> DataSource:
    if trusted.inline_pem:
        return DataSource(inline_string=trusted.inline_pem)
    if trusted.environment_variable:
        return DataSource(environment_variable=trusted.environment_variable)
    return DataSource(filename=trusted.filename or p.SYSTEM_ROOTS)
