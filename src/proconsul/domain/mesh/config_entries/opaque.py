"""Config entries with a kind or fields that we lack. Replication passes them on unchanged."""

from copy import replace
from typing import Annotated, Any, override

from proconsul.compat.capabilities import Capability
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.base import encode
from proconsul.domain.codec.decoding import decode_large
from proconsul.domain.codec.unknown_fields import Unknown, decode_whole, encode_whole, used_paths
from proconsul.domain.fields import Tag
from proconsul.domain.mesh.config_entries.forms import make
from proconsul.domain.mesh.config_entries.kinds import ENTRY_TYPES, JWT_PROVIDER, ConfigEntry
from proconsul.util import unsupported
from proconsul.wire import msgpack

OPAQUE_KINDS = ("sameness-group",)
"""The kinds that Consul 1.16 replicates and we only store. Any other that we lack stops its state machine."""
_DERIVED = {"Hash", "Protocol", "TemplatedPolicies.TemplateID"}
"""Consul computes these from the other fields."""
_PER_DATACENTER = (b"CreateIndex", b"ModifyIndex", b"Hash", b"Status")


class OpaqueEntry(ConfigEntry, frozen=True, gc=False):
    """An entry as Consul encoded it. `reason` names the part that we lack."""

    reason: str = ""
    struct: Annotated[bytes, Tag.NO_JSON] = b""

    @property
    @override
    def KIND(self) -> str:  # type: ignore[override]  # this class has entries of many kinds
        return self.kind

    @property
    @override
    def NEEDS(self) -> Capability:  # type: ignore[override]  # it depends on the kind
        if self.kind in ENTRY_TYPES:
            return Capability.SCHEMA_1_16 | ENTRY_TYPES[self.kind].NEEDS
        if self.kind in OPAQUE_KINDS:
            return Capability.SCHEMA_1_16
        return Capability.SCHEMA_1_22 | Capability.BEYOND_CONSUL_2_0

    @override
    def can_read(self, authorizer: Authorizer) -> bool:
        if self.kind == JWT_PROVIDER and not authorizer.secret_keys_read():
            return False
        if self.kind in ENTRY_TYPES:
            return decode_large(self.struct, ENTRY_TYPES[self.kind]).can_read(authorizer)
        return authorizer.mesh_read()

    def canonical(self) -> OpaqueEntry:
        """Returns a form that is equal in all datacenters."""
        struct = self.struct
        if self.kind in ENTRY_TYPES:  # the state adds the fields that only we have
            struct = encode_whole(*decode_whole(struct, ENTRY_TYPES[self.kind]))
        fields = msgpack.unpack_large(struct)
        shared = {key: value for key, value in fields.items() if key not in _PER_DATACENTER}
        return OpaqueEntry(self.kind, self.name, struct=msgpack.pack(_with_sorted_keys(shared)))


def _with_sorted_keys(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _with_sorted_keys(value[key]) for key in sorted(value, key=repr)}
    return list(map(_with_sorted_keys, value)) if isinstance(value, list) else value


def lacking_fields(unknown: Unknown | None) -> list[str]:
    """Returns the dotted paths of those unknown fields of an entry that ask for something."""
    return sorted(set(used_paths(unknown)) - _DERIVED)


def opaque(kind: str, struct: bytes, fields: list[str]) -> OpaqueEntry:
    """Wraps an encoded entry. Without `fields`, we lack its kind. Raises `WireError`."""
    head = decode_large(struct, ConfigEntry)
    reason = f"unknown field {', '.join(fields)}" if fields else "unknown kind"
    return OpaqueEntry(
        kind,
        head.name,
        reason,
        struct,
        create_index=head.create_index,
        modify_index=head.modify_index,
    )


def to_delete(kind: str, name: str, modify_index: int) -> ConfigEntry:
    """Returns the entry of a deletion, also for a kind that we only store. Raises `ConfigEntryError`."""
    if kind in unsupported.KINDS:
        return opaque(kind, encode(ConfigEntry(kind, name, modify_index=modify_index)), [])
    return replace(make(kind, name), modify_index=modify_index)
