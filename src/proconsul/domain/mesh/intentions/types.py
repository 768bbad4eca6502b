"""Intentions, which allow or deny connections between services (`agent/structs/intention.go`).

This module also has the rules that all servers must apply in the same way: precedence, hash, validation and
matching.
"""

import bisect
import hashlib
import string
from collections import defaultdict
from collections.abc import Iterable
from copy import replace
from functools import cached_property
from itertools import chain
from typing import Annotated

from msgspec import UNSET, Raw, UnsetType, field, structs

from proconsul.compat.capabilities import Capability
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.base import NIL, GoStruct, Int64, Uint64, bytes_of, raw_bytes
from proconsul.domain.catalog.definitions import multierror
from proconsul.domain.catalog.types import ServiceName
from proconsul.domain.errors import DomainError
from proconsul.domain.fields import Tag
from proconsul.domain.mesh.config_entries import intention_permissions
from proconsul.domain.mesh.config_entries.entry import META_VALUE_LENGTH_MAX, meta_problems
from proconsul.domain.mesh.config_entries.intention_permissions import (
    IntentionJWTRequirement,
    IntentionPermission,
)
from proconsul.domain.mesh.config_entries.kinds import (
    JWTProviderConfigEntry,
    ServiceIntentionsConfigEntry,
    SourceIntention,
)
from proconsul.domain.mesh.destination_names import Scope, scope_of
from proconsul.domain.mesh.requests import IntentionMatchEntry
from proconsul.domain.options import QueryMeta, WriteRequest
from proconsul.util.gocase import go_lower
from proconsul.wire.gotime import ZERO_TIME_NS, decode_time, encode_time

ALLOW = intention_permissions.ALLOW
DENY = intention_permissions.DENY
SOURCE_CONSUL = intention_permissions.SOURCE_CONSUL
CREATE = "create"
UPDATE = "update"
DELETE = "delete"

# Since Consul 1.9. `UPSERT` names an intention by its services. `DELETE_ALL` ends the migration.
UPSERT = "upsert"
DELETE_ALL = "delete-all"

# The row of system metadata that marks a datacenter as migrated: all its intentions are in entries.
FORMAT_KEY = "intention-format"
FORMAT_ENTRIES = "config-entry"

ORIGIN_ENTRIES = "config"
MATCH_SOURCE = "source"
MATCH_DESTINATION = "destination"
WILDCARD = "*"
DEFAULT_NAMESPACE = "default"
LATER_FIELDS = (
    "source_peer",
    "source_sameness_group",
    "source_partition",
    "destination_partition",
    "jwt",
    "source_datacenter",
    "destination_datacenter",
    "destination_group",
    "covered_datacenters",
)
"""Fields that narrow an intention, and that Consul 1.8 lacks. Only config entries can set them."""
_LOWER = str.maketrans(string.ascii_uppercase, string.ascii_lowercase)
_ANY_SPELLING = "any spelling of the destination"
_ZERO_TIME = raw_bytes(encode_time(ZERO_TIME_NS))


class InvalidIntentionError(DomainError):
    """The intention must not be written. The message is Consul's."""


class Intention(GoStruct, frozen=True, gc=False):
    """One rule. Names and namespaces may be `*`. The only other namespace is `default`."""

    id: str = ""
    description: str = ""
    source_namespace: str = field(default="", name="SourceNS")
    source_name: str = ""
    destination_namespace: str = field(default="", name="DestinationNS")
    destination_name: str = ""
    source_type: str = ""
    action: str = ""
    default_addr: str = ""
    default_port: Int64 = 0
    meta: dict[str, str] | None = None
    precedence: Int64 = 0
    raw_created_at: Raw = _ZERO_TIME
    raw_updated_at: Raw = _ZERO_TIME
    raw_hash: Raw = NIL
    create_index: Uint64 = 0
    modify_index: Uint64 = 0
    permissions: Annotated[
        list[IntentionPermission] | UnsetType | None, Tag.OMIT_EMPTY | Tag.NO_FILTER
    ] = UNSET
    """They take the place of `action`. Without any, the encoding is that of Consul 1.8."""
    source_peer: Annotated[str | UnsetType, Tag.OMIT_EMPTY | Tag.NO_FILTER] = UNSET
    source_sameness_group: Annotated[str | UnsetType, Tag.OMIT_EMPTY | Tag.NO_FILTER] = UNSET
    source_partition: Annotated[str | UnsetType, Tag.OMIT_EMPTY | Tag.NO_FILTER] = UNSET
    destination_partition: Annotated[str | UnsetType, Tag.OMIT_EMPTY | Tag.NO_FILTER] = UNSET
    jwt: Annotated[IntentionJWTRequirement | UnsetType | None, Tag.OMIT_EMPTY | Tag.NO_FILTER] = (
        field(default=UNSET, name="JWT")
    )
    source_datacenter: Annotated[
        str | UnsetType, Tag.OMIT_EMPTY | Tag.NO_FILTER, Capability.BRANCHES
    ] = UNSET
    """One datacenter, or `ALL_BRANCHES`. Readers must apply it with `CallerSite`."""
    destination_datacenter: Annotated[
        str | UnsetType, Tag.OMIT_EMPTY | Tag.NO_FILTER, Capability.DESTINATION_SITES
    ] = UNSET
    destination_group: Annotated[
        str | UnsetType, Tag.OMIT_EMPTY | Tag.NO_FILTER, Capability.DESTINATION_SITES
    ] = UNSET
    """With one of these two, the intention has a scope. Readers must apply it with `enforced_in`."""
    covered_datacenters: Annotated[
        list[str] | UnsetType, Tag.OMIT_EMPTY | Tag.NO_FILTER, Capability.DESTINATION_SITES
    ] = UNSET
    """The datacenters that the scope has now. Only responses have this field."""

    @property
    def is_scoped(self) -> bool:
        """True if it is only for the services of one datacenter, or of a group."""
        return bool(self.destination_datacenter or self.destination_group)

    @property
    def names_site(self) -> bool:
        """True if it has a scope, or names the caller's datacenter. It then has no ID."""
        return self.is_scoped or bool(self.source_datacenter)

    @property
    def is_foreign(self) -> bool:
        """True if a side is in a cluster peer or another partition, so that no local caller matches."""
        return bool(self.source_peer) or self.names_partition

    @property
    def names_partition(self) -> bool:
        """True if a side is in a partition of Consul Enterprise, so that no call matches."""
        source = self.source_partition or "default"
        return source != "default" or (self.destination_partition or "default") != "default"

    @property
    def unsupported_condition(self) -> str:
        """The field that cannot be evaluated here, or "". With one, the intention denies its source."""
        if self.source_sameness_group:
            return "SamenessGroup"
        datacenter = self.source_datacenter or ""
        known = intention_permissions.source_type("", datacenter, is_scoped=self.is_scoped)
        return "" if self.source_type in ("", known) else "SourceType"

    @property
    def denies_everything(self) -> bool:
        """True for a denial without permissions."""
        return self.action == DENY and not self.permissions

    @property
    def shuts_out_datacenter(self) -> bool:
        """True if it denies all services of one datacenter."""
        return intention_permissions.shuts_out(
            self.source_datacenter or "", self.source_name, denies_everything=self.denies_everything
        )

    @property
    def allows_everything(self) -> bool:
        """True if the source may connect, whatever its requests are."""
        has_conditions = self.permissions or self.jwt or self.unsupported_condition
        return self.action == ALLOW and not has_conditions

    @property
    def created_at_ns(self) -> int:
        """Unix time in nanoseconds. Raises `WireError` if a peer sent something else."""
        return decode_time(bytes_of(self.raw_created_at))

    @property
    def updated_at_ns(self) -> int:
        """Unix time in nanoseconds. Raises `WireError` if a peer sent something else."""
        return decode_time(bytes_of(self.raw_updated_at))

    @property
    def hash(self) -> bytes:
        """The hash of the contents; b"" if it was never computed."""
        return bytes_of(self.raw_hash)

    @property
    def sides(self) -> tuple[str, ...]:
        """Source and destination, each with its namespace, in lower case. No two intentions share them."""
        names = (
            self.source_namespace, self.source_name,
            self.destination_namespace, self.destination_name,
        )  # fmt: skip
        return tuple(map(go_lower, names))

    @property
    def summary(self) -> str:
        """The intention in the form of Consul's errors."""
        return (
            f"{self.action.upper()} {self.source_namespace}/{self.source_name} => "
            f"{self.destination_namespace}/{self.destination_name} "
            f"(ID: {self.id}, Precedence: {self.precedence})"
        )

    def check_raw(self) -> None:
        """Checks that every server can read the times and the hash. Raises `WireError`."""
        _ = self.created_at_ns, self.updated_at_ns, self.hash

    def created(self, unix_ns: int) -> Intention:
        """Returns the intention with the time of its creation and last change."""
        now = raw_bytes(encode_time(unix_ns))
        return replace(self, raw_created_at=now, raw_updated_at=now)

    def updated(self, unix_ns: int) -> Intention:
        """Returns the intention with the time of its last change."""
        return replace(self, raw_updated_at=raw_bytes(encode_time(unix_ns)))


class IndexedIntentions(QueryMeta, frozen=True, gc=False):
    intentions: list[Intention] | None = None
    entries: list[ServiceIntentionsConfigEntry] | UnsetType = UNSET
    """Set if the request asks for `stored_intentions`. Their sources are then not in `intentions`."""
    data_origin: str | UnsetType = UNSET
    """`ORIGIN_ENTRIES` if the datacenter is migrated."""
    branches: tuple[str, ...] | UnsetType = UNSET
    """With `with_datacenters`: the datacenters that are branches. Consul does not have this field."""


class ClaimForwarding(GoStruct, frozen=True, gc=False):
    """The headers in which proxies pass on the claims of a JWT, and the API gateways that may send them."""

    headers: tuple[str, ...] = ()
    gateways: tuple[str, ...] = ()


class IndexedIntentionMatches(QueryMeta, frozen=True, gc=False):
    """One list for each requested name, sorted by precedence."""

    matches: list[list[Intention] | None] | None = None
    removed_datacenters: tuple[str, ...] | UnsetType = UNSET
    """Their services are denied regardless of the intentions. Consul does not have this field."""
    branches: tuple[str, ...] | UnsetType = UNSET
    """With `with_datacenters`: the datacenters that are branches. Consul does not have this field."""
    nameable_sides: tuple[str, ...] | UnsetType = UNSET
    """With `with_destinations`: the sides, `source` and `destination`, that a new intention can limit to
    one of several datacenters. Consul does not have this field."""
    has_peers: bool | UnsetType = UNSET
    """With `with_peers`: whether this datacenter has a peering. Consul does not have this field."""
    jwt_providers: list[JWTProviderConfigEntry] | UnsetType = UNSET
    """The providers that the matches name, so that a proxy gets both at once. Those that the caller may not
    read have only their name. Consul does not have this field."""
    claims: ClaimForwarding | UnsetType = UNSET
    """With `with_peers`, if any provider forwards claims. Consul does not have this field."""
    personal_identities: tuple[str, ...] | UnsetType = UNSET
    """The identities of people that only an intention with their name admits. Consul does not have this
    field."""


class IntentionMutation(GoStruct, frozen=True, gc=False):
    """A change of one source of an entry, as leaders of Consul 1.9 and later write it to the log."""

    id: str = ""
    destination: ServiceName = ServiceName()
    source: ServiceName = ServiceName()
    value: SourceIntention | None = None


class IntentionRequest(WriteRequest, frozen=True, gc=False):
    datacenter: str = ""
    op: str = ""
    intention: Intention | None = None
    mutation: IntentionMutation | UnsetType | None = UNSET
    cas: Annotated[Uint64 | UnsetType, Capability.CHECK_AND_SET] = UNSET
    """The `ModifyIndex` that the intention must have, or 0 if there must be none. The leader checks and
    removes it, and Consul ignores it."""


class IntentionQueryCheckResponse(GoStruct, frozen=True, gc=False):
    allowed: bool = False
    """True if the source may connect, whatever its requests are."""
    access: str | UnsetType = UNSET
    """With `with_access`: the `Access` of its requests. Consul does not have this field."""


def with_only_sites(intention: Intention) -> Intention:
    """Returns `without_later_fields` for a write by names, which may name the sites on both sides."""
    scope = scope_of(intention)
    datacenter = intention.source_datacenter or ""
    known = intention_permissions.source_type("", datacenter, is_scoped=bool(scope))
    plain = replace(
        intention,
        source_type=SOURCE_CONSUL if intention.source_type == known else intention.source_type,
        source_datacenter=UNSET,
        destination_datacenter=UNSET,
        destination_group=UNSET,
    )
    return replace(
        without_later_fields(plain),
        source_datacenter=go_lower(datacenter) or UNSET,
        destination_datacenter=go_lower(scope.datacenter) or UNSET,
        destination_group=go_lower(scope.group) or UNSET,
    )


def without_later_fields(intention: Intention) -> Intention:
    """Drops the empty `LATER_FIELDS` of a write. Raises `InvalidIntentionError` if one is set."""
    if intention.source_peer or intention.source_datacenter:
        name = "SourcePeer" if intention.source_peer else "SourceDatacenter"
        raise InvalidIntentionError(
            f"{name} field is not supported on this endpoint. Use config entries instead"
        )
    if intention.is_scoped or intention.source_type == intention_permissions.SOURCE_DESTINATION:
        raise InvalidIntentionError(
            "an intention for a called datacenter or group has no ID, and needs that name: use"
            " /v1/connect/intentions/exact with destination=dc:NAME/SERVICE or group:NAME/SERVICE"
        )
    if intention.is_foreign or intention.source_sameness_group or intention.jwt:
        raise InvalidIntentionError(
            "intentions with partitions, sameness groups or JWT are not supported"
            + (" here: set JWT in the service-intentions entry" if intention.jwt else "")
        )
    return structs.replace(intention, **dict.fromkeys(LATER_FIELDS, UNSET))


def completed(intention: Intention) -> Intention:
    """Returns the intention with the source's type, the namespaces and the precedence."""
    intention = replace(
        intention,
        permissions=intention.permissions or UNSET,
        source_type=intention.source_type or SOURCE_CONSUL,
        source_namespace=intention.source_namespace or DEFAULT_NAMESPACE,
        destination_namespace=intention.destination_namespace or DEFAULT_NAMESPACE,
    )
    return replace(intention, precedence=precedence(intention))


def precedence(intention: Intention) -> int:
    """Returns the precedence. The highest one decides."""
    return intention.shuts_out_datacenter + intention_permissions.precedence_of(
        (intention.source_namespace, intention.source_name),
        (intention.destination_namespace, intention.destination_name),
    )


def with_hash(intention: Intention) -> Intention:
    """Adds the hash for replication. It ignores `int` fields, because Go cannot write them into a hash."""
    fields = (
        intention.id, intention.description, intention.source_namespace, intention.source_name,
        intention.destination_namespace, intention.destination_name, intention.source_type, intention.action,
        intention.default_addr, *chain.from_iterable(sorted((intention.meta or {}).items())),
    )  # fmt: skip
    digest = hashlib.blake2b("".join(fields).encode("utf-8", "surrogateescape"), digest_size=32)
    return replace(intention, raw_hash=raw_bytes(digest.digest()))


def validate(intention: Intention) -> None:
    """Raises `InvalidIntentionError` with all problems of a completed intention."""
    problems = [
        f"{name} must be set"
        for name, value in (
            ("SourceNS", intention.source_namespace), ("SourceName", intention.source_name),
            ("DestinationNS", intention.destination_namespace),
            ("DestinationName", intention.destination_name),
        )
        if not value
    ]  # fmt: skip
    problems += _wildcard_problems("Source", intention.source_namespace, intention.source_name)
    problems += _wildcard_problems(
        "Destination", intention.destination_namespace, intention.destination_name
    )
    if len(intention.description.encode("utf-8", "surrogateescape")) > META_VALUE_LENGTH_MAX:
        problems.append(f"Description exceeds maximum length {META_VALUE_LENGTH_MAX}")
    problems += meta_problems(intention.meta)
    if intention.action not in (ALLOW, DENY):
        problems.append("Action must be set to 'allow' or 'deny'")
    if intention.source_type != SOURCE_CONSUL:
        problems.append("SourceType must be set to 'consul'")
    if problems:
        raise InvalidIntentionError(multierror(problems))


def _wildcard_problems(side: str, namespace: str, name: str) -> list[str]:
    partial = "wildcard character '*' cannot be used with partial values"
    problems = []
    if namespace != WILDCARD and WILDCARD in namespace:
        problems.append(f"{side}NS: {partial}")
    if name != WILDCARD:
        if WILDCARD in name:
            problems.append(f"{side}Name: {partial}")
        if namespace == WILDCARD:
            problems.append(f"{side}Name: exact value cannot follow wildcard namespace")
    return problems


def can_read(intention: Intention, authorizer: Authorizer) -> bool:
    """Returns True if the token may read the intentions of the destination, or of a local source."""
    source = "" if intention.source_peer else intention.source_name
    return any(
        name and authorizer.intention_read(name) for name in (source, intention.destination_name)
    )


def can_write(intention: Intention, authorizer: Authorizer) -> bool:
    """Returns True if the token may write the intentions of the destination, which must be named."""
    if authorizer.is_unrestricted():
        return True
    return bool(intention.destination_name) and authorizer.intention_write(
        intention.destination_name
    )


class Ranked:
    """Intentions, sorted by precedence, with an index by the names on both sides."""

    def __init__(self, intentions: Iterable[Intention] = (), *, is_migrated: bool = False) -> None:
        """Once migrated, all spellings of a destination share one entry, whose denials apply to them all."""
        self._is_migrated = is_migrated
        self.all = sorted(intentions, key=rank)
        """In the order of Consul's `IntentionPrecedenceSorter`."""

    def updated(
        self, removed: Iterable[Intention], added: list[Intention], *, is_migrated: bool
    ) -> Ranked:
        """Returns a copy without the objects `removed` and with those `added`. A few need no new sort."""
        gone = set(map(id, removed))
        kept = [row for row in self.all if id(row) not in gone]
        if len(added) * len(kept).bit_length() >= len(kept):
            return Ranked(kept + added, is_migrated=is_migrated)
        result = Ranked(is_migrated=is_migrated)
        result.all = kept
        for row in added:
            bisect.insort(kept, row, key=rank)
        return result

    @cached_property
    def by_id(self) -> dict[str, Intention]:
        return {intention.id: intention for intention in self.all if intention.id}

    @cached_property
    def _places(self) -> dict[tuple[str, str, str], list[int]]:
        """Positions in `all` by side, namespace and name. A plain list of all intentions needs none."""
        places: defaultdict[tuple[str, str, str], list[int]] = defaultdict(list)
        for place, row in enumerate(self.all):
            places[MATCH_DESTINATION, row.destination_namespace, row.destination_name].append(place)
            if not row.source_peer:
                places[MATCH_SOURCE, row.source_namespace, row.source_name].append(place)
            if self._is_migrated and row.denies_everything:
                places[
                    _ANY_SPELLING, row.destination_namespace, go_lower(row.destination_name)
                ].append(place)
        return places

    def matching(self, side: str, entry: IntentionMatchEntry) -> list[Intention]:
        """Returns the intentions that match a name as source or destination."""
        if not self.all:
            return []
        wanted = {(WILDCARD, WILDCARD)}
        namespace = entry.namespace or DEFAULT_NAMESPACE  # Consul's agents leave it to the servers
        if namespace != WILDCARD:
            wanted |= {(namespace, WILDCARD), (namespace, entry.name)}
        keys = [(side, *names) for names in wanted]
        if side == MATCH_DESTINATION:
            keys.append((_ANY_SPELLING, namespace, go_lower(entry.name)))
        places = {place for key in keys for place in self._places.get(key, ())}
        return [self.all[place] for place in sorted(places)]


def rank(intention: Intention) -> tuple[int, int, bool, str, str, str, str, str, int, Scope]:
    """Returns the key by which intentions are sorted. The lowest one decides."""
    scope = scope_of(intention)
    return (
        -intention.precedence,
        *intention_permissions.breadth_of(intention.source_datacenter or "", intention.source_name),
        intention.source_peer or intention.source_datacenter or "",
        intention.source_namespace,
        intention.source_name,
        intention.destination_namespace,
        intention.destination_name,
        scope.breadth,
        scope,
    )


def folded(name: str) -> str:
    """Returns what all spellings of a source share. Envoy can ignore only the case of ASCII letters."""
    return name.lower() if name.isascii() else name.translate(_LOWER)
