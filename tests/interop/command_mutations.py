"""Derives hostile requests from the structs: every field in turn gets null, a wrong type, and odd values."""

import random
from collections.abc import Iterator, Sequence
from typing import Annotated, Any, NamedTuple, get_args, get_origin

import msgspec

from proconsul.domain.base import non_optional
from proconsul.domain.catalog.definitions import ServiceBody
from proconsul.domain.fields import declared_fields
from proconsul.domain.kv.txn import TxnOp
from proconsul.domain.log.commands import COMMAND_TYPES
from proconsul.domain.mesh.config_entries.kinds import ENTRY_TYPES
from proconsul.domain.mesh.intentions.types import IntentionRequest
from proconsul.rpc.methods import METHODS
from proconsul.wire.gotime import encode_time
from proconsul.wire.msgpack import pack
from tests.interop.command_samples import ID, OTHER_ID, Sample

type Path = tuple[str | int, ...]
_ANY_TYPE: tuple[Any, ...] = (None, "", "x", 7, True, [], {})
_NUMBERS = (0, 1, -1, 65536, 1 << 32, (1 << 63) - 1, (1 << 64) - 1, 1.5)
_FLOATS = (0, -1.0, 0.1, 1e39, float("inf"), float("nan"))
_BYTES = (b"\xff", encode_time(4 << 60), encode_time(-(1 << 60)), b"\x01" + b"\xff" * 14)
_FREE_FORM = ({"a": None}, [None], {1: 2}, [[{"é": "\udcff"}]], 1.5, -1, (1 << 64) - 1, "HTTP")
_NAMES = (
    "*",
    "consul",
    "redis",
    "critical",
    "ΟΔΟΣ",
    "οδοσ",
    "\udcff",
    "\udcfe",
    "${",
    ID,
    OTHER_ID,
)
_AFTER_CONSUL_1_8 = frozenset({
    "DisableRedirects", "TLSServerName", "TCPUseTLS", "UDP", "H2PING", "H2PingUseTLS", "OSService",
    "FailuresBeforeWarning",
})  # fmt: skip
"""Consul 1.8 drops these fields, and those that are `UNSET` by default."""


class Field(NamedTuple):
    """A place in a sample's request, which need not exist in the sample."""

    sample: Sample
    path: Path
    type: Any


def fields_of(sample: Sample, *, is_current: bool = False) -> list[Field]:
    """Returns all fields of the sample's struct, at every level, or only those of Consul 1.8."""
    type_ = METHODS[sample.rpc].request if sample.command is None else COMMAND_TYPES[sample.command]
    return list(_below(Field(sample, (), type_), is_current))


def _below(field: Field, is_current: bool) -> Iterator[Field]:
    for key, type_ in _children(field, is_current):
        child = Field(field.sample, (*field.path, key), type_)
        yield child
        yield from _below(child, is_current)


def _children(field: Field, is_current: bool) -> Iterator[tuple[str | int, Any]]:
    sample = field.sample
    path = field.path
    type_ = non_optional(field.type)
    present = value_at(sample.body, path)
    if path == ("Entry",) and "Kind" in present:
        type_ = ENTRY_TYPES[present["Kind"]]
    elif path[-1:] == ("SidecarService",):
        type_ = ServiceBody if path.count("SidecarService") == 1 else None
    elif path == ("Ops", 0, "Intention"):
        type_ = IntentionRequest
    if get_origin(type_) is list:
        yield 0, get_args(type_)[0]
    elif get_origin(type_) is dict:
        yield next(iter(present or ["item"])), get_args(type_)[1]
    elif isinstance(type_, type) and issubclass(type_, msgspec.Struct):
        for member in declared_fields(type_):
            is_later = member.default is msgspec.UNSET or member.encode_name in _AFTER_CONSUL_1_8
            # `unknown` is no field of a request: only the decoder of stored protobuf sets it.
            # Known differences: these copies have no effect, and are not kept exactly.
            is_copy = (
                "SidecarService" in path
                or member.encode_name == "PeerMeta"
                or ("MeshGateways" in path and member.encode_name == "Ports")
            )
            if is_later and (is_copy or not is_current or member.name == "unknown"):
                continue
            if type_ is not TxnOp or member.encode_name in present:
                yield member.encode_name, member.type


def values_for(field: Field, indexes: Sequence[int]) -> list[Any]:
    """Returns the values to try. `indexes` are those of the present rows, for compare-and-set."""
    type_ = non_optional(field.type)
    present = value_at(field.sample.body, field.path)
    type_ = get_args(type_)[0] if get_origin(type_) is Annotated else type_
    own: Sequence[Any]
    if type_ is str:
        own = (*_NAMES, *_spellings(present or "api") * 2)
    elif type_ is int:
        own = (*_NUMBERS, *(indexes if field.path[-1] in {"ModifyIndex", "Index"} else ()))
    elif get_origin(type_) is dict:
        item = next(iter(present.values())) if present else None
        own = [{key: item} for key in ("", "İ", "\udcff", "Protocol", "consul-x")]
    elif get_origin(type_) is list:
        own = [(present or [None]) * 2]
    else:
        own = {float: _FLOATS, msgspec.Raw: _BYTES, Any: _FREE_FORM, bool: (True,) * 4}.get(
            type_, ()
        )
    return [*_ANY_TYPE, *own]


def _spellings(name: str) -> tuple[str, ...]:
    """Returns names that one program may take for the same name, and the other for a different one."""
    moved_hyphen = name.replace("-", "", 1) + "-"
    return name.upper(), name.replace("i", "İ"), moved_hyphen, name[:-1], name + " ", name + "\0x"


def mutated(rng: random.Random, fields: Sequence[Field], indexes: Sequence[int]) -> Any:
    """Returns the request of `fields` with one or two of them changed. Outer fields are more likely."""
    body = fields[0].sample.body
    weights = [8 if value_at(body, field.path) else 4 / len(field.path) ** 2 for field in fields]
    for field in rng.choices(fields, weights, k=rng.choice((1, 1, 2))):
        body = with_value(body, field.path, rng.choice(values_for(field, indexes)))
    return body


def with_visible_change(tree: Any, meta: str = "NodeMeta") -> Any:
    """Repeats some fields in the metadata.

    Consul drops a change of only `Locality`, `SocketPath`, or the order and the default of `Ports`.
    """
    if isinstance(tree, list):
        return [with_visible_change(item, "Meta") for item in tree]
    if not isinstance(tree, dict):
        return tree
    tree = {key: with_visible_change(item, "Meta") for key, item in tree.items()}
    values = [item for item in tree.items() if item[0] in ("Locality", "SocketPath", "Ports")]
    return tree | {meta: {"copy": ascii(values)}} if values else tree


def value_at(tree: Any, path: Path) -> Any:
    """Returns the value at a path, or None if it is missing."""
    try:
        for key in path:
            tree = tree[key]
    except LookupError, TypeError:
        return None
    return tree


def with_value(tree: Any, path: Path, value: Any) -> Any:
    """Returns a copy of `tree` with the value at the path. Missing lists and maps are created."""
    if not path:
        return value
    inner = with_value(value_at(tree, path[:1]), path[1:], value)
    if isinstance(path[0], int):
        return [inner, *(tree[1:] if isinstance(tree, list) else ())]
    return {**(tree if isinstance(tree, dict) else {}), path[0]: inner}


def encoded(sample: Sample, body: Any) -> bytes:
    """Returns a request in msgpack. Config entries are wrapped as in Go's `MarshalBinary`."""
    kind = value_at(sample.body, ("Entry", "Kind"))
    if kind == "proxy-defaults":
        body = body | {"Entry": pack(body["Entry"])}
    return pack(pack(kind) + pack(body)) if kind else pack(body)
