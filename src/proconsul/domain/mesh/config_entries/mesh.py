"""The config entry `mesh`: TLS and HTTP between all proxies (`api/config_entry_mesh.go`)."""

from collections.abc import Callable, Iterator
from typing import Annotated, Self, override

from msgspec import UNSET, structs

from proconsul.compat.capabilities import Capability
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.base import GoStruct
from proconsul.domain.fields import Later, Tag
from proconsul.domain.mesh.config_entries.datacenter_group import DatacenterGroupConfigEntry
from proconsul.domain.mesh.config_entries.disconnects import (
    KEPT_MAX,
    Disconnect,
    SiteDisconnect,
    all_requests,
    as_meta,
    newest_uncovered,
    without_disconnects,
)
from proconsul.domain.mesh.config_entries.entry import META_PAIRS_MAX, ConfigEntry, ConfigEntryError
from proconsul.domain.mesh.config_entries.tls_options import TlsOptions
from proconsul.domain.mesh.destination_names import Scope
from proconsul.util.goquote import go_quote as quote

MESH = "mesh"
_SLASH_ACTIONS = (
    "IMPLEMENTATION_SPECIFIC_DEFAULT", "KEEP_UNCHANGED", "REJECT_REQUEST", "UNESCAPE_AND_REDIRECT",
    "UNESCAPE_AND_FORWARD",
)  # fmt: skip
_UNDERSCORE_ACTIONS = ("ALLOW", "REJECT_REQUEST", "DROP_HEADER")


class TransparentProxyMeshConfig(GoStruct, frozen=True, gc=False):
    mesh_destinations_only: bool = False


class MeshTlsConfig(GoStruct, frozen=True, gc=False):
    FIELD_TAGS = Tag.OMIT_EMPTY

    incoming: TlsOptions | None = None
    outgoing: TlsOptions | None = None

    def directions(self) -> tuple[TlsOptions, TlsOptions]:
        """Returns the incoming and the outgoing options. Either both have curves, or neither has."""
        incoming = self.incoming or TlsOptions()
        outgoing = self.outgoing or TlsOptions()
        return incoming.facing(outgoing), outgoing.facing(incoming)


class RequestNormalization(GoStruct, frozen=True, gc=False):
    """How a request is rewritten before intentions are checked. The actions have Envoy's names."""

    FIELD_TAGS = Tag.OMIT_EMPTY

    insecure_disable_path_normalization: bool = False
    merge_slashes: bool = False
    path_with_escaped_slashes_action: str = ""
    headers_with_underscores_action: str = ""

    def problems(self) -> Iterator[str]:
        for name, action, known in (
            ("PathWithEscapedSlashesAction", self.path_with_escaped_slashes_action, _SLASH_ACTIONS),
            (
                "HeadersWithUnderscoresAction",
                self.headers_with_underscores_action,
                _UNDERSCORE_ACTIONS,
            ),
        ):
            if action and action not in known:
                yield f"invalid {name} {quote(action)}, use one of {', '.join(known)}"


class IncomingHttp(GoStruct, frozen=True, gc=False):
    request_normalization: Annotated[RequestNormalization | None, Tag.OMIT_EMPTY] = None


class MeshHttpConfig(GoStruct, frozen=True, gc=False):
    sanitize_x_forwarded_client_cert: bool = False
    incoming: Annotated[IncomingHttp | None, Tag.OMIT_EMPTY, Capability.SCHEMA_1_22] = None

    @property
    def normalization(self) -> RequestNormalization | None:
        """Without it, requests pass as they were sent."""
        return self.incoming.request_normalization if self.incoming else None


class PeeringMeshConfig(GoStruct, frozen=True, gc=False):
    peer_through_mesh_gateways: bool = False


class MeshConfigEntry(ConfigEntry, frozen=True, gc=False):
    """`mesh`. There is only one, with the name `mesh`."""

    KIND = MESH
    NEEDS = Capability.SCHEMA_1_16

    # Go's struct has neither field, so Consul's servers do not send them.
    kind: str = MESH
    name: Annotated[str, Tag.NO_JSON] = MESH
    transparent_proxy: TransparentProxyMeshConfig = TransparentProxyMeshConfig()
    allow_enabling_permissive_mutual_tls: bool = False
    validate_clusters: Annotated[bool, Capability.SCHEMA_1_22] = False
    tls: MeshTlsConfig | None = None
    http: MeshHttpConfig | None = None
    peering: Annotated[PeeringMeshConfig | None, Capability.PEERING] = None
    site_disconnects: Annotated[
        Later[list[SiteDisconnect]], Tag.NO_FILTER | Tag.DROPPABLE, Capability.DESTINATION_SITES
    ] = UNSET

    @property
    def disconnects(self) -> dict[int, Disconnect]:
        """The requests of `intention disconnect`, by their generations."""
        return all_requests(self.meta, self.site_disconnects or ())

    @property
    def peers_through_gateways(self) -> bool:
        """True if the streams between our leader and those of peers pass through mesh gateways."""
        return self.peering is not None and self.peering.peer_through_mesh_gateways

    @override
    def normalize(self) -> Self:
        if self.name not in ("", MESH):
            raise ConfigEntryError(f'invalid name ({quote(self.name)}), only "mesh" is supported')
        return structs.replace(super().normalize(), name=MESH)

    @override
    def replacing(self, stored: ConfigEntry | None) -> Self:
        """Keeps the requests of `intention disconnect`, which a site that is away may not have yet.

        No stored request changes, so writing an outdated copy of the entry closes nothing. Only an empty
        `SiteDisconnects` removes those for sites, which need `DESTINATION_SITES`.
        """
        earlier = stored.disconnects if isinstance(stored, MeshConfigEntry) else {}
        if not earlier and self.site_disconnects is UNSET:
            return self
        requests = list((self.disconnects | earlier).values())
        if self.site_disconnects == []:
            requests = [row for row in requests if not row.scope]
        count = min(KEPT_MAX, META_PAIRS_MAX - len(without_disconnects(self.meta)))
        return self.with_disconnects(newest_uncovered(requests, count))

    @override
    def remainder(self) -> Self | None:
        requests = list(self.disconnects.values())
        return type(self)().with_disconnects(requests) if requests else None

    def with_disconnects(self, requests: list[Disconnect]) -> Self:
        """Returns the entry with these requests in place of its own."""
        meta = without_disconnects(self.meta) | as_meta(row for row in requests if not row.scope)
        for_sites = [SiteDisconnect.of(row) for row in requests if row.scope]
        return structs.replace(self, meta=meta or None, site_disconnects=for_sites or UNSET)

    def resolved_for(
        self,
        datacenter: str,
        find_group: Callable[[str], DatacenterGroupConfigEntry | None],
        *,
        is_branch: bool,
    ) -> Self:
        """Returns the entry for the proxies of one datacenter: `Meta` has all requests that apply there."""
        if not self.site_disconnects:
            return self

        def applies(scope: Scope) -> bool:
            if not scope.group:
                return scope.datacenter == datacenter
            group = find_group(scope.group)
            return group is not None and group.includes(datacenter, is_branch=is_branch)

        requests = (row.request for row in self.site_disconnects)
        meta = (self.meta or {}) | as_meta(row for row in requests if applies(row.scope))
        return structs.replace(self, meta=meta or None, site_disconnects=UNSET)

    @override
    def problems(self) -> Iterator[str]:
        yield from super().problems()
        for request in self.site_disconnects or ():
            yield from (f"error in SiteDisconnects: {problem}" for problem in request.problems())
        if self.site_disconnects and len(without_disconnects(self.meta)) >= META_PAIRS_MAX:
            yield "Meta is full, but each request to disconnect needs one of its pairs"
        tls = self.tls or MeshTlsConfig()
        for direction, options in (("incoming", tls.incoming), ("outgoing", tls.outgoing)):
            for problem in options.problems() if options else ():
                yield f"error in {direction} TLS configuration: {problem}"
        incoming, outgoing = tls.directions()
        if not incoming.overlaps(outgoing):
            yield "TLS.Incoming and TLS.Outgoing need a version and a cipher suite in common"
        yield from incoming.curve_problems(outgoing)
        if self.http is not None and self.http.normalization is not None:
            yield from self.http.normalization.problems()

    @override
    def can_read(self, authorizer: Authorizer) -> bool:
        return True

    @override
    def can_write(self, authorizer: Authorizer) -> bool:
        return authorizer.mesh_write()
