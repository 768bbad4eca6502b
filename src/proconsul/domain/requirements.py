"""Finds the values in a request or a row that need a capability, or a feature that we lack.

A field counts only if its value asks for something, so that older servers can store all other writes.
"""

from collections.abc import Callable, Iterable, Iterator
from copy import replace
from functools import cache, reduce
from operator import or_
from typing import Any, get_args

from msgspec import Struct

from proconsul.compat.capabilities import Capability
from proconsul.compat.releases import GUARDED
from proconsul.compat.servers import Requirement
from proconsul.domain.base import decode, encode, is_nil
from proconsul.domain.catalog.definitions import ServiceBody
from proconsul.domain.catalog.types import DIRECT, STRICT, NodeService
from proconsul.domain.federation.roles import ROLES, Roles
from proconsul.domain.federation.states import FederationStateRequest
from proconsul.domain.federation.tombstones import TOMBSTONES
from proconsul.domain.fields import Field, Tag, declared_fields
from proconsul.domain.kv.sharing import SHARED_PREFIXES
from proconsul.domain.kv.txn import TxnRequest
from proconsul.domain.log.batch import BatchPart
from proconsul.domain.mesh.intentions.types import DELETE, IntentionRequest
from proconsul.domain.mesh.virtual_ips import VIRTUAL_RANGE
from proconsul.domain.system_metadata import (
    ONLY_LISTED_KEYS,
    SystemMetadataEntry,
    SystemMetadataRequest,
)
from proconsul.util.errors import WireError
from proconsul.util.refusal import Refusal
from proconsul.util.unsupported import (
    NAMESPACES,
    PROXY_EXTENSIONS,
    asks_nothing,
    explain_field,
    explain_path,
)

_SIDECAR = "sidecar_service"
"""This field is declared as a map, but the state machine reads it as a `ServiceBody`."""


def requirements(value: Any) -> list[Requirement]:
    """Returns the parts of a request or a row that some release cannot store.

    Consul may drop fields of federation states, since other datacenters need only addresses and health.
    """
    if isinstance(value, FederationStateRequest):
        return guarded_requirements(value)
    return _search(value, _differs_in_consul) + guarded_requirements(value)


def command_requirements(request: Any) -> list[Requirement]:
    """Returns `requirements` for a leader's command, including the intentions that a transaction writes.

    Those are encoded, and only replication proposes them. Raises `WireError` if one is malformed.
    """
    if isinstance(request, BatchPart):
        return [Requirement("replicated rows", request.capabilities & GUARDED)]
    found = requirements(request)
    if isinstance(request, TxnRequest):
        encoded = (bytes(op.intention) for op in request.ops or () if not is_nil(op.intention))
        changes = (decode(data, IntentionRequest) for data in encoded)
        found += requirements([change for change in changes if change.op != DELETE])
    return list(dict.fromkeys(found))


def guarded_requirements(value: Any) -> list[Requirement]:
    """Returns the parts of a request or a row that some build of proconsul cannot store."""
    row = value.entry if isinstance(value, SystemMetadataRequest) else value
    if isinstance(row, SystemMetadataEntry):
        if row.key == ONLY_LISTED_KEYS:
            return [Requirement("the list of machines", Capability.MEMBERSHIP)]
        if row.key.startswith(TOMBSTONES.key()):
            return [Requirement("the tombstones of pruned machines", Capability.PRUNING)]
        if row.key.startswith(SHARED_PREFIXES.key()):
            return [Requirement("shared keys", Capability.SHARED_KEYS)]
        if row.key == VIRTUAL_RANGE.key():
            return [Requirement("the range of virtual IPs", Capability.VIRTUAL_IP_RANGE)]
        if row.key == ROLES.key() and row.value:
            value = ROLES.decode(row.value)
    if isinstance(value, Roles):  # an older server may drop a topology without relays
        return [Requirement("the relays", Capability.RELAYS)] if value.topology.relays else []
    return _search(value, _is_guarded)


def guarded_needs(found: Iterable[Requirement]) -> Capability:
    """Returns the capabilities that the guard for these requirements must name."""
    return reduce(or_, (needs for _, needs in found), Capability.NONE) & GUARDED


def restriction_needs(value: Any) -> Capability:
    """Returns the capabilities that a row's kind and its fields in use need, except for droppable fields."""
    of_kind: Capability = getattr(value, "NEEDS", Capability.NONE)
    return reduce(or_, (needs for _, needs in _search(value, _is_restriction)), of_kind)


def has_unreadable_restriction(value: Any, known: Capability) -> bool:
    """Returns True if a kind or a field in use needs more than `known`, and is not `Tag.DROPPABLE`."""
    return restriction_needs(value) not in known


def may_be_guarded(struct: type) -> bool:
    """Returns False if `guarded_requirements` is empty for all rows of this type."""
    return struct in (list, SystemMetadataEntry) or _may_hold(struct, _is_guarded)


def without_guarded_fields(value: Any, kept: Capability = Capability.NONE) -> Any:
    """Returns a value without the fields that some build of proconsul lacks, except those of `kept`.

    Empty values are removed too. They need no capability, but a build that has the field may see a change.
    """
    if isinstance(value, dict):
        return {key: without_guarded_fields(item, kept) for key, item in value.items()}
    if isinstance(value, (list, tuple)):
        return type(value)(without_guarded_fields(item, kept) for item in value)
    changes: dict[str, Any] = {}
    for field, is_removed in _removal_plan(type(value), kept) if isinstance(value, Struct) else ():
        if (item := getattr(value, field.name)) == field.default:
            continue
        if is_removed:
            changes[field.name] = field.default
        elif field.name != _SIDECAR:
            if (rest := without_guarded_fields(item, kept)) is not item:
                changes[field.name] = rest
        elif (body := _typed(item)) != (rest := without_guarded_fields(body, kept)):
            changes[field.name] = rest.as_stored()
    return replace(value, **changes) if changes else value


def unsupported_fields_in(value: Any) -> Iterator[str]:
    """Yields the dotted paths of the stored fields that ask for a feature that we lack."""
    return (path for path, _ in _search(value, _is_unsupported))


def unsupported_in_service(service: NodeService) -> Refusal | None:
    """Returns the error for a service of Consul that needs a feature that we lack, or None."""
    reason = explain_path(next(unsupported_fields_in(service), ""))
    return Refusal(reason) if reason else None


def _differs_in_consul(field: Field) -> bool:
    return bool(field.needs) and not _is_guarded(field)


def _is_guarded(field: Field) -> bool:
    return bool(field.needs & GUARDED)


def _is_restriction(field: Field) -> bool:
    return _is_guarded(field) and Tag.DROPPABLE not in field.tags


def _is_unsupported(field: Field) -> bool:
    # The community edition gives no meaning to namespaces either. Stored extensions work anywhere.
    return explain_field(field.encode_name) not in ("", NAMESPACES, PROXY_EXTENSIONS)


def _search(value: Any, wanted: Callable[[Field], bool]) -> list[Requirement]:
    """Returns the wanted fields that are in use, by dotted path. This runs for each write at each hop.

    A field that many rows of a list use is returned once.
    """
    found: dict[tuple[str, type, str], Requirement] = {}
    _collect(value, wanted, "", found)
    return list(found.values())


def _collect(
    value: Any,
    wanted: Callable[[Field], bool],
    path: str,
    found: dict[tuple[str, type, str], Requirement],
) -> None:
    if isinstance(value, (list, tuple, dict)):
        for item in value.values() if isinstance(value, dict) else value:
            _collect(item, wanted, path, found)
    elif isinstance(value, Struct):
        struct = type(value)
        if wanted is _is_guarded and hasattr(value, "NEEDS") and value.NEEDS & GUARDED:
            subject = f"{path}Kind {getattr(value, 'KIND', '')}"
            found[subject, struct, ""] = Requirement(subject, value.NEEDS)
        for field, is_wanted in _plan(struct, wanted):
            if (item := getattr(value, field.name)) == field.default:
                continue
            if is_wanted and (path, struct, field.name) not in found and _is_used(field, item):
                found[path, struct, field.name] = Requirement(path + field.encode_name, field.needs)
            if not (isinstance(item, str) or (is_wanted and wanted is _is_unsupported)):
                inner = _typed(item) if field.name == _SIDECAR else item
                _collect(inner, wanted, f"{path}{field.encode_name}.", found)


def _typed(sidecar: dict[str, Any]) -> ServiceBody | None:
    """Returns None for a malformed or nested definition, which no leader logs."""
    try:
        body = decode(encode(sidecar), ServiceBody)
    except WireError:
        return None
    return None if body.connect and body.connect.sidecar_service else body


def _stored_type(field: Field, wanted: Callable[[Field], bool]) -> Any:
    return ServiceBody if field.name == _SIDECAR and wanted is _is_guarded else field.type


def _is_used(field: Field, value: Any) -> bool:
    if isinstance(value, Struct):
        inner = declared_fields(type(value))
        return any(_is_used(part, getattr(value, part.name)) for part in inner)
    if field.needs is Capability.CHECK_AND_SET:
        return False  # No server stores it, and one of Consul must not keep anybody from denying a call.
    if value == 0 and field.default is None:  # such as a limit of 0
        return True
    if (field.name, value) in (("mode", DIRECT), ("mutual_tls_mode", STRICT)):
        return False  # Consul 1.8 always behaves this way
    return bool(value) and value != field.default and not asks_nothing(field.name, value)


@cache
def _plan(struct: type, wanted: Callable[[Field], bool]) -> list[tuple[Field, bool]]:
    """Returns the fields that are wanted (True), and those that may contain a wanted one (False)."""
    return [
        (field, wanted(field))
        for field in declared_fields(struct)
        if wanted(field) or _may_hold(_stored_type(field, wanted), wanted)
    ]


@cache
def _removal_plan(struct: type, kept: Capability) -> list[tuple[Field, bool]]:
    """Returns the fields that are removed (True), and those that may contain such a field (False)."""
    fields = _plan(struct, _is_guarded)
    return [(field, bool(field.needs & GUARDED & ~kept)) for field, _ in fields]


@cache
def _may_hold(type_: Any, wanted: Callable[[Field], bool]) -> bool:
    pending = [type_]
    seen: set[type] = set()
    while pending:
        pending += get_args(inner := pending.pop())
        if isinstance(inner, type) and issubclass(inner, Struct) and inner not in seen:
            seen.add(inner)
            # A config entry may be of any kind.
            if hasattr(inner, "NEEDS") or any(map(wanted, declared_fields(inner))):
                return True
            pending += (_stored_type(field, wanted) for field in declared_fields(inner))
    return False
