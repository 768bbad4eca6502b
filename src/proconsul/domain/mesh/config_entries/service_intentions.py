"""The config entry `service-intentions` (`config_entry_intentions.go` of Consul 1.9 and later).

Its rules are stricter than Consul's. If Envoy refuses one pattern, it keeps all of its former intentions.
"""

from collections.abc import Iterable, Iterator
from copy import replace
from typing import Annotated, Self, override

from msgspec import UNSET, Raw, field, structs

from proconsul.compat.capabilities import Capability
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.base import NIL, GoStruct, Int64
from proconsul.domain.catalog.bounds import size_of
from proconsul.domain.catalog.definitions import multierror
from proconsul.domain.fields import Alias, Later, Tag
from proconsul.domain.mesh.config_entries.entry import (
    DEFAULT_NAMESPACE,
    WILDCARD,
    ConfigEntry,
    meta_problems,
)
from proconsul.domain.mesh.config_entries.intention_permissions import (
    ALLOW,
    DENY,
    SOURCE_CONSUL,
    SOURCE_DATACENTER,
    SOURCE_DESTINATION,
    IntentionHTTPHeaderPermission,
    IntentionJWTRequirement,
    IntentionPermission,
    precedence_of,
    provider_names,
    shuts_out,
    source_type,
)
from proconsul.domain.mesh.config_entries.match_checks import (
    MATCHED_HEADER,
    METHODS,
    STRING_BYTES_MAX,
    jwt_problems,
    regex_problems,
    string_problems,
)
from proconsul.domain.mesh.destination_names import Scope, is_site_name, scope_of
from proconsul.domain.mesh.source_names import ALL_BRANCHES, is_source_datacenter, with_datacenter
from proconsul.util.gocase import go_lower
from proconsul.util.goquote import go_quote as quote

SERVICE_INTENTIONS = "service-intentions"

REPEATED_DENIAL_CHARS_MAX = 64 * 1024
"""In the rules of Consul's proxies, each allowance repeats the denials before it. This
limits their strings for one source. Envoy's patterns are up to 50 times as long."""
_DENIAL_CHARS_MIN = 16
_DROPPED = "a client or an older agent may have dropped it. Every client carries the Name"


class SourceIntention(GoStruct, frozen=True, gc=False):
    """What one service may do. It has either an `action` or `permissions`.

    The legacy fields belong to the API with IDs. `normalize` drops the ID and the times, as in Consul.
    """

    FIELD_TAGS = Tag.OMIT_EMPTY

    name: str = ""
    action: str = ""
    permissions: list[IntentionPermission] | None = None
    precedence: Int64 = 0
    type: str = ""
    description: str = ""
    legacy_meta: dict[str, str] | None = None
    legacy_id: str = ""
    raw_legacy_create_time: Annotated[Raw, Alias("legacy_create_time")] = NIL
    raw_legacy_update_time: Annotated[Raw, Alias("legacy_update_time")] = NIL
    namespace: str = ""
    partition: str = ""
    peer: str = ""
    sameness_group: str = ""
    datacenter: Annotated[Later[str], Capability.BRANCHES] = UNSET
    destination_datacenter: Annotated[Later[str], Capability.DESTINATION_SITES] = UNSET
    destination_group: Annotated[Later[str], Capability.DESTINATION_SITES] = UNSET

    @property
    def is_local(self) -> bool:
        """False if it is foreign, has a scope, or names the caller's datacenter."""
        return not (self.is_foreign or self.datacenter or scope_of(self))

    @property
    def is_foreign(self) -> bool:
        """True if it names a cluster peer, a sameness group or a partition."""
        return bool(self.peer or self.sameness_group or _unless_default(self.partition))

    @property
    def has_id(self) -> bool:
        """True if it has a legacy ID or one of its times."""
        times = (self.raw_legacy_create_time, self.raw_legacy_update_time)
        return bool(self.legacy_id) or times != (NIL, NIL)

    def without_id(self) -> SourceIntention:
        """Returns the source without its legacy ID and times."""
        return replace(self, legacy_id="", raw_legacy_create_time=NIL, raw_legacy_update_time=NIL)


class ServiceIntentionsConfigEntry(ConfigEntry, frozen=True, gc=False):
    """`service-intentions`: the intentions for one destination, as in Consul 1.9 and later.

    `namespace` and `partition` are empty in a stored entry. `jwt` applies to all sources.
    """

    KIND = SERVICE_INTENTIONS
    NEEDS = Capability.INTENTION_ENTRIES

    sources: list[SourceIntention] | None = None
    namespace: str = ""
    partition: str = ""
    jwt: Annotated[IntentionJWTRequirement | None, Capability.SCHEMA_1_16] = field(
        default=None, name="JWT"
    )

    @override
    def jwt_providers(self) -> set[str]:
        """Returns the names of the `jwt-provider` entries that this entry needs."""
        sources = self.sources or ()
        return provider_names(
            self.jwt, (rule for source in sources for rule in source.permissions or ())
        )

    @property
    def has_permissions(self) -> bool:
        """True if a source has rules for single HTTP requests."""
        return any(source.permissions for source in self.sources or ())

    @property
    def has_scopes(self) -> bool:
        """True if a source is only for some called datacenters."""
        return any(map(scope_of, self.sources or ()))

    def sources_by_name(self) -> dict[str, list[SourceIntention]]:
        """Returns the sources by their names in lower case. Those of one name differ in peers or sites."""
        by_name: dict[str, list[SourceIntention]] = {}
        for source in self.sources or ():
            by_name.setdefault(go_lower(source.name), []).append(source)
        return by_name

    def named_groups(self) -> set[str]:
        """Returns the groups of datacenters that are the scope of a source."""
        return {source.destination_group or "" for source in self.sources or ()} - {""}

    @override
    def normalize(self) -> Self:
        return self.with_sources(source.without_id() for source in self.sources or ())

    def with_sources(self, given: Iterable[SourceIntention]) -> Self:
        """Returns the normalised entry with other sources, which keep their legacy IDs.

        As in Consul, sources of equal precedence keep their order, which Terraform compares.
        """
        sources = [_normal_source(source, self.name) for source in given]
        if any(map(scope_of, sources)):
            # The state machine takes the legacy ID of a name from the last source with that name.
            sources.sort(key=lambda source: bool(source.legacy_id))
        return structs.replace(
            super().normalize(),
            sources=sorted(sources, key=lambda source: -source.precedence),
            namespace=_unless_default(self.namespace),
            partition=_unless_default(self.partition),
        )

    @override
    def named_datacenters(self) -> Iterator[str]:
        for source in self.sources or ():
            names = (source.datacenter, source.destination_datacenter)
            yield from (name for name in names if name)

    @override
    def problems(self) -> Iterator[str]:
        yield from _service_problems("", self)
        yield from jwt_problems("JWT", self.jwt)
        if not self.sources:
            yield "At least one source is required"
        seen: set[tuple[str, str, Scope]] = set()
        spellings: dict[tuple[str, str], str] = {}
        for at, source in enumerate(self.sources or ()):
            where = f"Sources[{at}]"
            yield from _source_problems(where, source)
            name = with_datacenter(source.datacenter or "", source.name)
            caller = (go_lower(source.peer), go_lower(name))
            scope = scope_of(source)
            if (*caller, scope) in seen:
                peer = f"peer({quote(source.peer)}) " if source.peer else ""
                place = f" for {scope}" if scope else ""
                yield f"{where} defines {peer}{quote(name)}{place} more than once"
            elif (spelling := spellings.setdefault(caller, name)) != name:
                yield f"{where} spells {quote(spelling)} as {quote(name)}: use one spelling"
            seen.add((*caller, scope))
            if source.permissions and self.name == WILDCARD:
                yield f"{where}.Permissions cannot be specified on intentions with wildcarded destinations"
            for number, permission in enumerate(source.permissions or ()):
                yield from _permission_problems(f"{where}.Permissions[{number}]", permission)
            yield from _repetition_problems(where, source.permissions or [])
        yield from super().problems()
        for source in self.sources or ():
            if problems := list(meta_problems(source.legacy_meta)):
                yield multierror(problems)

    @override
    def can_read(self, authorizer: Authorizer) -> bool:
        return authorizer.intention_read(self.name)

    @override
    def can_write(self, authorizer: Authorizer) -> bool:
        return authorizer.intention_write(self.name)


def _unless_default(name: str) -> str:
    return "" if name == DEFAULT_NAMESPACE else name


def _normal_source(source: SourceIntention, destination: str) -> SourceIntention:
    namespace = DEFAULT_NAMESPACE
    datacenter = go_lower(source.datacenter or "")
    is_raised = shuts_out(datacenter, source.name, denies_everything=source.action == DENY)
    scope = scope_of(source)
    return structs.replace(  # It runs for all sources when one is written.
        source,
        permissions=[_normal_permission(rule) for rule in source.permissions or ()] or None,
        precedence=precedence_of((namespace, source.name), (namespace, destination)) + is_raised,
        type=source_type(source.type, datacenter, is_scoped=bool(scope)),
        datacenter=datacenter or UNSET,
        destination_datacenter=go_lower(scope.datacenter) or UNSET,
        destination_group=go_lower(scope.group) or UNSET,
        namespace=_unless_default(source.namespace),
        partition=_unless_default(source.partition),
    )


def _normal_permission(permission: IntentionPermission) -> IntentionPermission:
    http = permission.http
    if http is None or not http.methods:
        return permission
    return replace(permission, http=replace(http, methods=list(map(str.upper, http.methods))))


def _repetition_problems(where: str, permissions: list[IntentionPermission]) -> Iterator[str]:
    denied_chars = repeated_chars = 0
    for permission in permissions:
        if permission.action == ALLOW:
            repeated_chars += denied_chars
        if permission.action != ALLOW or permission.jwt:
            denied_chars += max(size_of((permission.http, permission.jwt)).chars, _DENIAL_CHARS_MIN)
    if repeated_chars > REPEATED_DENIAL_CHARS_MAX:
        yield (
            f"{where}.Permissions: each allowance repeats the denials before it, which makes more than "
            f"{REPEATED_DENIAL_CHARS_MAX} characters, so combine some with PathRegex"
        )


def _service_problems(
    prefix: str, service: ServiceIntentionsConfigEntry | SourceIntention
) -> Iterator[str]:
    if not service.name:
        yield f"{prefix}Name is required"
    yield from string_problems(f"{prefix}Name", service.name)
    if service.name != WILDCARD and WILDCARD in service.name:
        yield f"{prefix}Name: wildcard character '*' cannot be used with partial values"
    for key, value in (("Namespace", service.namespace), ("Partition", service.partition)):
        if value:
            yield f'{prefix}{key} must be "default" or omitted: others are a consul enterprise feature'


def _source_problems(where: str, source: SourceIntention) -> Iterator[str]:
    yield from _service_problems(f"{where}.", source)
    yield from string_problems(f"{where}.Peer", source.peer)
    if WILDCARD in source.peer:
        yield f"{where}.Peer: cannot use wildcard '*' in peer"
    if source.sameness_group:
        yield f"{where}.SamenessGroup is a consul enterprise feature: name each Peer instead"
    if source.datacenter and not is_source_datacenter(source.datacenter):
        yield f'{where}.Datacenter must be the name of one datacenter, or "{ALL_BRANCHES}"'
    if source.datacenter and source.peer:
        yield f"{where} cannot have both a Peer and a Datacenter"
    if source.type == SOURCE_DATACENTER and not source.datacenter:
        yield f"{where}.Datacenter is required for its Type: {_DROPPED} dc:DATACENTER/{source.name}"
    yield from _scope_problems(where, source)
    if source.type not in (SOURCE_CONSUL, SOURCE_DATACENTER, SOURCE_DESTINATION):
        yield f"{where}.Type must be set to 'consul'"
    if len(source.description.encode("utf-8", "surrogateescape")) > STRING_BYTES_MAX:
        yield f"{where}.Description exceeds maximum length {STRING_BYTES_MAX}"
    if source.permissions and source.action:
        yield f"{where}.Action must be omitted if Permissions are specified"
    if not source.permissions and source.action not in (ALLOW, DENY):
        yield f"{where}.Action must be set to 'allow' or 'deny'"


def _scope_problems(where: str, source: SourceIntention) -> Iterator[str]:
    scope = scope_of(source)
    if scope.datacenter and scope.group:
        yield f"{where} cannot have both a DestinationDatacenter and a DestinationGroup"
    if scope.datacenter and not is_site_name(scope.datacenter):
        yield f"{where}.DestinationDatacenter must name one datacenter: for several, use a group"
    if scope.group and not is_site_name(scope.group):
        yield f"{where}.DestinationGroup must be the name of a datacenter-group"
    if source.type == SOURCE_DESTINATION and not scope:
        yield (
            f"{where} needs a DestinationDatacenter or a DestinationGroup for its Type:"
            f" {_DROPPED} dc:DATACENTER/SERVICE from {source.name}"
        )


def _permission_problems(where: str, permission: IntentionPermission) -> Iterator[str]:
    if permission.action not in (ALLOW, DENY):
        yield f"{where}.Action must be set to 'allow' or 'deny'"
    yield from jwt_problems(f"{where}.JWT", permission.jwt)
    if permission.action == DENY and provider_names(permission.jwt):
        yield f"{where}.JWT needs the Action 'allow', since a caller could avoid a denial by sending no token"
    http = permission.http
    where = f"{where}.HTTP"
    if http is None:
        yield f"{where} is required"
        return
    paths = sum(map(bool, (http.path_exact, http.path_prefix, http.path_regex)))
    if paths > 1:
        yield f"{where} should only contain at most one of PathExact, PathPrefix, or PathRegex"
    if not (paths or http.header or http.methods):
        yield f"{where} should not be empty"
    for key, path in (("PathExact", http.path_exact), ("PathPrefix", http.path_prefix)):
        yield from string_problems(f"{where}.{key}", path)
        if path and not path.startswith("/"):
            yield f"{where}.{key} doesn't start with '/': {quote(path)}"
    yield from regex_problems(f"{where}.PathRegex", http.path_regex)
    for at, header in enumerate(http.header or ()):
        yield from _header_problems(f"{where}.Header[{at}]", header)
    yield from _method_problems(f"{where}.Methods", http.methods or [])


def _method_problems(where: str, methods: list[str]) -> Iterator[str]:
    for method in methods:
        if method not in METHODS:
            yield f"{where} contains an invalid method {quote(method[:64])}: use {', '.join(METHODS)}"
        if methods.count(method) > 1:
            yield f"{where} contains {quote(method)} more than once"


def _header_problems(where: str, header: IntentionHTTPHeaderPermission) -> Iterator[str]:
    if not header.name:
        yield f"{where} missing required Name field"
    if MATCHED_HEADER.fullmatch(header.name) is None:
        yield f"{where}.Name is not the name of an HTTP header: {quote(header.name[:64])}"
    strings = (header.exact, header.prefix, header.suffix, header.contains)
    if sum(map(bool, (header.present, header.regex, *strings))) != 1:
        yield f"{where} should only contain one of Present, Exact, Prefix, Suffix, Contains, or Regex"
    if header.ignore_case and not any(strings):
        yield f"{where} should set one of Exact, Prefix, Suffix, or Contains when using IgnoreCase"
    yield from string_problems(where, "".join(strings))
    yield from regex_problems(f"{where}.Regex", header.regex)
