"""Decides whether some config entries let a call reach a service, as its proxy would.

Rate limits, timeouts and versions of TLS deny no call in this sense.
"""

from __future__ import annotations

import json
from base64 import b64decode
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, NamedTuple

from msgspec.structs import replace

from proconsul.domain.catalog.types import CONNECT_PROXY, PERMISSIVE
from proconsul.domain.mesh.caller_sites import CallerSite
from proconsul.domain.mesh.config_entries import kinds
from proconsul.domain.mesh.config_entries.exported_services import EXPORTS_NAME
from proconsul.domain.mesh.config_entries.extensions.scope import (
    EXT_AUTHZ,
    HTTP,
    TCP,
    has_gateway_authorizer,
    scope_of,
)
from proconsul.domain.mesh.config_entries.intention_permissions import (
    ALLOW,
    IntentionHTTPPermission,
    IntentionJWTProvider,
    IntentionJWTRequirement,
)
from proconsul.domain.mesh.config_entries.messages import ServiceConfigResponse
from proconsul.domain.mesh.config_entries.resolve import resolve
from proconsul.domain.mesh.discovery_chain.graph import HTTP_PROTOCOLS
from proconsul.domain.mesh.intentions.entries import intentions_of
from proconsul.domain.mesh.intentions.types import BySource, rank
from proconsul.domain.mesh.requests import ServiceConfigRequest
from proconsul.domain.mesh.rules import REQUIRE_JWT, Grant, by_cluster, grant_of
from proconsul.gitops.calls import SymbolicCall, SymbolicRequest
from proconsul.mesh.config_entries.transition import EntryKey
from proconsul.state.tables import entry_key
from proconsul.util.gocase import go_lower


class MeshCaller(NamedTuple):
    """The identity in a caller's certificate. `peer` is in lower case."""

    name: str
    site: CallerSite = CallerSite()
    peer: str = ""


class AccessRules:
    """One version of the entries that decide some calls. None stands for an entry of another version."""

    def __init__(
        self,
        entries: Mapping[EntryKey, kinds.ConfigEntry | None],
        default_policies: tuple[bool, ...],
    ) -> None:
        self._entries = entries
        self._default_policies = default_policies
        self._terminating = [name for kind, name in entries if kind == kinds.TERMINATING_GATEWAY]
        self._providers = {entry.name: entry for entry in self.all(kinds.JWT_PROVIDER)}
        self._keys = {name: _keys_of(entry) for name, entry in self._providers.items()}
        self._settings: dict[str, ServiceConfigResponse] = {}
        self._sources: dict[tuple[object, ...], BySource] = {}

    def find(self, kind: str, name: str) -> Any:
        """Returns an entry, or None."""
        return self._entries.get(entry_key(kind, name))

    def all(self, kind: str) -> list[Any]:
        """Returns the entries of a kind."""
        return [entry for key, entry in self._entries.items() if entry and key[0] == kind]

    def admits(self, service: str, caller: MeshCaller, request: SymbolicRequest) -> bool:
        """Returns True if a sidecar or a terminating gateway passes the request on to the service."""
        call = request.call
        if caller.peer and not self._is_exported(service, caller.peer):
            return False
        grant = self._grant(service, caller, call)
        is_http = self._is_http(service)
        if not (grant is True or (grant and is_http and self._permits(grant, request))):
            return False
        if gateway := call.choose(("gateway", service), ["", *self._terminating]):
            entry = self.find(kinds.TERMINATING_GATEWAY, gateway)
            linked = {go_lower(row.name) for row in entry.services or ()} if entry else set()
            is_linked = not linked.isdisjoint((go_lower(service), kinds.WILDCARD))
            return is_linked and self._has_address(service, call)
        return self.passes_guards(service, CONNECT_PROXY, call, is_http=is_http)

    def admits_outsider(self, service: str, call: SymbolicCall) -> bool:
        """Returns True if a call without a certificate reaches the service."""
        settings = self._settings_of(service)
        if call.holds("uses the service's port"):
            return settings.mutual_tls_mode == PERMISSIVE
        exposed = [(row.listener_port, row.path) for row in settings.expose.paths or ()]
        return any(
            call.equals("exposed", row) for row in exposed + ["checks"] * settings.expose.checks
        )

    def passes_guards(
        self,
        service: str,
        proxy_type: str,
        call: SymbolicCall,
        *,
        is_http: bool,
        authorization: bool | None = None,
    ) -> bool:
        """Returns True if no extension in the proxy of this service or gateway rejects the call.

        `authorization` is the `ExtAuthz` of the gateway's rule that takes it.
        """
        extensions = self._settings_of(service).envoy_extensions or ()
        if authorization and not has_gateway_authorizer(extensions):
            return False
        for row in extensions:
            if row.name == EXT_AUTHZ and authorization is False:
                continue
            scope = scope_of(row.name, row.required, row.arguments)
            is_skipped = scope.skips_other_protocol and scope.protocol != (HTTP if is_http else TCP)
            applies = scope.is_guard and scope.proxy_type == proxy_type and not is_skipped
            if applies and not call.holds("extension", service, row.name, row.arguments):
                return False
        return True

    def has_token(self, required: IntentionJWTRequirement, call: SymbolicCall) -> bool:
        """Returns True if the call has a JWT that one of the providers accepts."""
        return any(self._is_accepted(wanted, call) for wanted in required.providers or ())

    def _is_accepted(self, wanted: IntentionJWTProvider, call: SymbolicCall) -> bool:
        name = wanted.name
        provider: kinds.JWTProviderConfigEntry | None = self._providers.get(name)
        if provider is None:
            return False
        claims = [(row.path, row.value) for row in wanted.verify_claims or ()]
        claims += [(["iss"], provider.issuer)] if provider.issuer else []
        audiences = provider.audiences
        return (
            any(call.equals(("key", name), key) for key in self._keys[name])
            and all(call.equals(repr((name, path)), value) for path, value in claims)
            and (not audiences or any(call.holds("aud", name, each) for each in audiences))
            and call.holds("token", name, provider.locations, provider.clock_skew_seconds)
        )

    def _settings_of(self, service: str) -> ServiceConfigResponse:
        if service not in self._settings:
            self._settings[service] = resolve(ServiceConfigRequest(name=service), self.find)
        return self._settings[service]

    def _is_http(self, service: str) -> bool:
        protocol = (self._settings_of(service).proxy_config or {}).get("protocol")
        return go_lower(str(protocol)) in HTTP_PROTOCOLS

    def _has_address(self, service: str, call: SymbolicCall) -> bool:
        """Returns True if the call is for the addresses behind a terminating gateway."""
        defaults = self.find(kinds.SERVICE_DEFAULTS, service)
        if not (destination := defaults and defaults.destination):
            return call.equals(("address", service), "in the catalog")
        addresses = ((host, destination.port) for host in destination.addresses or ())
        return any(call.equals(("address", service), address) for address in addresses)

    def _is_exported(self, service: str, peer: str) -> bool:
        entry = self.find(kinds.EXPORTED_SERVICES, EXPORTS_NAME)
        return any(
            go_lower(row.name) in (go_lower(service), kinds.WILDCARD) and go_lower(to.peer) == peer
            for row in (entry.services or () if entry else ())
            for to in row.consumers or ()
        )

    def _grant(self, service: str, caller: MeshCaller, call: SymbolicCall) -> Grant:
        own = self.find(kinds.SERVICE_INTENTIONS, service)
        is_misspelled = own is not None and own.name != service
        # The denials for another spelling apply once intentions are migrated (ADR 14).
        takes_denials = is_misspelled and call.holds("migrated")
        key = (service, caller.site, caller.peer, takes_denials)
        if key not in self._sources:
            entries = filter(None, (own, self.find(kinds.SERVICE_INTENTIONS, kinds.WILDCARD)))
            rows = [
                row
                for entry in entries
                for row in intentions_of(entry)
                if entry.name in (service, kinds.WILDCARD)
                or (takes_denials and row.denies_everything)
            ]
            rows = by_cluster(sorted(rows, key=rank)).get(caller.peer, [])
            self._sources[key] = BySource(rows if caller.peer else caller.site.select(rows))
        allows = caller.site.allows_by_default(call.choose("default", self._default_policies))
        if intention := self._sources[key].deciding(caller.name):
            return grant_of(intention, default_allows=allows, providers=self._providers)
        return allows

    def _permits(self, grant: Grant, request: SymbolicRequest) -> bool:
        mesh = self.find(kinds.MESH, kinds.MESH)
        if normalization := mesh and mesh.http and mesh.http.normalization:
            request = request.rewritten(normalization)
        for rule in grant if isinstance(grant, tuple) else ():
            if rule.http and not _matches(rule.http, request, restricts=rule.action != ALLOW):
                continue
            if not (
                rule.action == REQUIRE_JWT and rule.jwt and self.has_token(rule.jwt, request.call)
            ):
                return rule.action == ALLOW
        return False


def _matches(http: IntentionHTTPPermission, request: SymbolicRequest, *, restricts: bool) -> bool:
    return (
        request.has_path(
            http.path_exact, http.path_prefix, http.path_regex, in_any_spelling=restricts
        )
        and request.has_method(http.methods, in_any_spelling=restricts)
        and all(
            request.has_header(replace(row, invert=False), in_any_spelling=restricts != row.invert)
            != row.invert
            for row in http.header or ()
        )
    )


def _keys_of(provider: kinds.JWTProviderConfigEntry) -> list[object]:
    """Returns each key of an inline set, or else one value that stands for the whole set."""
    keys = provider.json_web_key_set
    if keys and keys.local and keys.local.jwks:
        with suppress(ValueError, LookupError, TypeError):
            listed = json.loads(b64decode(keys.local.jwks))["keys"]
            return [json.dumps(key, sort_keys=True) for key in listed]
    return [keys.remote.uri if keys and keys.remote else keys]
