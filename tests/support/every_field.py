"""Commands that set every field of every row that Consul may store, and the fields that a snapshot has.

Values are arbitrary, except where a state machine would refuse them. Peerings are protobuf, and have their
own tests. Resources and the kinds that we lack are kept as bytes.
"""

import re
from collections.abc import Iterator
from contextlib import suppress
from typing import Any, NamedTuple

import msgpack
from msgspec import Raw, Struct, inspect

from proconsul.compat.capabilities import Capability
from proconsul.compat.releases import Release
from proconsul.domain.base import decode, encode, is_nil, raw_bytes
from proconsul.domain.catalog.types import ServiceName
from proconsul.domain.fields import BYTE_FIELDS, declared_fields
from proconsul.domain.log.commands import COMMAND_TYPES
from proconsul.domain.log.messages import MessageType as M
from proconsul.domain.log.messages import encode_command
from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest, open_request
from proconsul.domain.mesh.config_entries.status import ResourceReference
from proconsul.domain.system_metadata import SystemMetadataEntry, SystemMetadataRequest
from proconsul.state.fsm import Fsm
from proconsul.state.restore import row_type_of, split_records
from proconsul.state.table import TABLES
from proconsul.wire.gotime import ZERO_TIME_NS, encode_time
from tests.support.filled_structs import filled

ID = "abcdef01-0000-4000-8000-00000000000a"
FIRST_INDEX = 1002
_TENANCY = r"namespace$|partition$|\.(source|destination)_ns$|sameness_group$|\.peer_name$"
"""These select the table of a row, or only Enterprise has them."""
_ALWAYS = {
    r"(^|\.)(accessor_id|secret_id|legacy_id)$|(policies|roles|rules|session|query)\.id$|^id$": ID,
    r"(^|\.)(protocol)$": "http",
    r"raw_.*(time|_at|not_after|not_before)$": raw_bytes(encode_time(2 * 10**18)),
    f"({'|'.join(BYTE_FIELDS)})$": raw_bytes(b"bytes"),
    r"(^|\.)(config|arguments)$": {"protocol": "http"},
    "provider_instance$": {"InstanceName": "x", "CertificateName": "x"},
    "template_name$": "builtin/service",
}
_NOT_COMPARED = r"SYSTEM_METADATA|REGISTER\.Locality|bound-api-gateway\.Hash"
"""Only our snapshot has a guard, Consul saves no node's locality, and it computes the hash anew."""


class Sample(NamedTuple):
    """A command, the values that its fields need by pattern, and the pattern of those that it cannot have."""

    command: M
    values: dict[str, Any] = {}  # noqa: RUF012 - it is never changed
    omitted: str = "^$"
    kind: str = ""


def _entry(kind: str, values: dict[str, Any] | None = None, omitted: str = "^$") -> Sample:
    return Sample(M.CONFIG_ENTRY, {"^kind$": kind} | (values or {}), omitted, kind)


_GLOBAL = {"^name$": "global", "mutual_tls_mode": "strict"}
_SAMPLES = (
    Sample(M.REGISTER, {r"service\.kind$": "connect-proxy", r"service_id$": "x", "sidecar_service": {"Name": "x"}},
           r"skip_node_update|^\.checks"),
    Sample(M.SESSION, {"^op$": "create", "behavior": "release", "ttl": "10s"}),
    Sample(M.KVS, {"^op$": "lock", r"\.session$": ID}),
    Sample(M.COORDINATE_BATCH_UPDATE),
    Sample(M.PREPARED_QUERY, {"^op$": "create", r"\.session$": ID, r"template\.type": "name_prefix_match"}),
    Sample(M.AUTOPILOT, omitted="cas$"),
    Sample(M.ACL_POLICY_SET),
    Sample(M.ACL_ROLE_SET),
    Sample(M.ACL_AUTH_METHOD_SET),
    Sample(M.ACL_BINDING_RULE_SET),
    Sample(M.ACL_TOKEN_SET, omitted=r"cas$|from_replication|tokens\.type$"),
    Sample(M.CONNECT_CA, {"^op$": "set-roots-config", "^index$": 0, r"^config$": None}, r"^\.index|config\.modify"),
    Sample(M.CONNECT_CA, {"^op$": "set-provider-state"}),
    Sample(M.FEDERATION_STATE, {"^op$": "upsert", "sidecar_service": {"Name": "x"}}),
    _entry(c.PROXY_DEFAULTS, _GLOBAL),
    _entry(c.SERVICE_DEFAULTS, {"mutual_tls_mode": "strict"}),
    _entry(c.SERVICE_RESOLVER, {"^name$": "subsets", "default_subset": "key", r"failover.*subset$": ""}, r"\.redirect"),
    _entry(c.SERVICE_RESOLVER, {"^name$": "moved", r"service$": "subsets", "subset$": "key"}, r"^\.(?!redirect|name|kind)|\.peer$"),
    _entry(c.SERVICE_RESOLVER, {"^name$": "peered"}, r"^\.(?!redirect|name|kind)|subset$|datacenter$"),
    _entry(c.SERVICE_SPLITTER, {r"service$": "subsets", "subset$": "key", "weight": 100.0}),
    _entry(c.SERVICE_ROUTER, {r"service$": "subsets", "subset$": "key"}),
    _entry(c.INGRESS_GATEWAY, {"^name$": "ingress"}),
    _entry(c.TERMINATING_GATEWAY, {"^name$": "exit"}),
    _entry(c.MESH, {"^name$": "mesh"}),
    _entry(c.JWT_PROVIDER),
    _entry(c.SERVICE_INTENTIONS, omitted=r"sources\.(datacenter|destination_.*)$"),
    _entry(c.EXPORTED_SERVICES, {"^name$": "default", r"services\.name": "exported"}),
    _entry(c.INLINE_CERTIFICATE),
    _entry(c.FILE_SYSTEM_CERTIFICATE),
    _entry(c.API_GATEWAY),
    _entry(c.BOUND_API_GATEWAY),
    _entry(c.HTTP_ROUTE),
    _entry(c.TCP_ROUTE),
)  # fmt: skip
KINDS = {sample.kind for sample in _SAMPLES} - {""}


def _request(sample: Sample) -> Any:
    def chosen(path: str, info: Any) -> Any:
        if isinstance(info, inspect.StructType | inspect.UnionType | inspect.Metadata):
            return None
        for pattern, value in (*sample.values.items(), *_ALWAYS.items()):
            if re.search(pattern, path) and not isinstance(info, inspect.CollectionType):
                return value
        if isinstance(info, inspect.DictType) and isinstance(info.key_type, inspect.StructType):
            return {ServiceName("x"): [filled(ResourceReference, lambda _: "x", _TENANCY)]}
        return {inspect.BoolType: True, inspect.IntType: 7, inspect.FloatType: 0.5}.get(type(info))

    type_ = c.ENTRY_TYPES[sample.kind] if sample.kind else COMMAND_TYPES[sample.command]
    value = filled(type_, lambda _: "x", f"{_TENANCY}|{sample.omitted}", chosen)
    return ConfigEntryRequest("upsert", "dc1", value) if sample.kind else value


def commands() -> list[bytes]:
    """Returns the log entries, without guards. They begin at `FIRST_INDEX`."""
    flags = {"virtual-ips": "true", "intention-format": "config-entry"}
    rows = (
        SystemMetadataRequest(op="upsert", entry=SystemMetadataEntry(*flag))
        for flag in flags.items()
    )
    return [
        *(encode_command(M.SYSTEM_METADATA, row) for row in rows),
        *(encode_command(sample.command, _request(sample)) for sample in _SAMPLES),
    ]


def applied(log: list[bytes]) -> Fsm:
    """Returns our state machine after these commands, of which it must refuse none."""
    fsm = Fsm()
    for index, command in enumerate(log, FIRST_INDEX):
        result = fsm.apply(index, command)
        assert result is not False and not isinstance(result, Exception), (result, command[:80])
    return fsm


class Leaf(NamedTuple):
    """A value in a row that is not empty."""

    path: str
    value: str
    needs: Capability
    """Those of its field, and of all fields around it."""


def leaves(state: bytes) -> set[Leaf]:
    """Returns the values in the records of a snapshot, as Consul reads them."""
    records = [record for batch in split_records([state]) for record in batch][1:]
    found: set[Leaf] = set()
    for record in records:
        if record[0] == M.CONFIG_ENTRY:
            _, kind, body = open_request(record[1:])
            found.update(
                _leaves(kind, decode(body, c.ENTRY_TYPES[kind]), c.ENTRY_TYPES[kind].NEEDS)
            )
        elif type_ := _row_type(record[0]):
            found.update(_leaves(M(record[0]).name, decode(record[1:], type_), Capability.NONE))
    return found


def _row_type(number: int) -> Any:
    if number == M.KVS:
        return row_type_of(M.TOMBSTONE)
    if number == M.COORDINATE_BATCH_UPDATE:
        return COMMAND_TYPES[number]
    return TABLES[M(number)].type if number in TABLES else row_type_of(number)


def _leaves(path: str, value: Any, needs: Capability) -> Iterator[Leaf]:
    if isinstance(value, Struct):
        for field in declared_fields(type(value)):
            inner = getattr(value, field.name)
            yield from _leaves(f"{path}.{field.encode_name}", inner, needs | field.needs)
    elif isinstance(value, list | tuple | dict):
        for item in value.values() if isinstance(value, dict) else value:
            yield from _leaves(path, item, needs)
    elif isinstance(value, Raw):
        if not is_nil(value) and value != raw_bytes(encode_time(ZERO_TIME_NS)):
            yield Leaf(path, repr(msgpack.unpackb(bytes(value), raw=True)), needs)
    elif value:
        yield Leaf(path, repr(value), needs)


def miscredited(release: Release, ours: bytes, theirs: bytes) -> dict[str, list[str]]:
    """Compares our snapshot with what a Consul has made of the same rows."""
    sent, kept = (
        {leaf for leaf in leaves(state) if not re.match(_NOT_COMPARED, leaf.path)}
        for state in (ours, theirs)
    )
    found = {
        "credited, but lost": {leaf.path for leaf in sent - kept if release.has(leaf.needs)},
        "kept, but not credited": {
            leaf.path for leaf in sent & kept if not release.has(leaf.needs)
        },
        "only in Consul": {leaf.path for leaf in kept - sent},
    }
    return {problem: sorted(paths) for problem, paths in found.items() if paths}


def assert_credited(release: Release, by_log: bytes, by_snapshot: bytes) -> None:
    """Checks Consul's snapshots after it has applied `commands`, and after it has restored ours."""
    ours = b"".join(applied(commands()).snapshot(release))
    assert not (found := miscredited(release, ours, by_log)), found
    assert not (found := miscredited(release, ours, by_snapshot)), found


def as_saved_for(release: Release, state: bytes) -> bytes:
    """Returns the snapshot that we write for a release after we have restored this one."""
    fsm = Fsm()
    fsm.restore([state])
    return b"".join(fsm.snapshot(release))


def without_keys(recording: bytes) -> bytes:
    """Overwrites the private keys in a recording."""
    key = rb"-+BEGIN EC PRIVATE KEY-+[^-]*-+END EC PRIVATE KEY-+"
    return re.sub(key, lambda found: b"x" * len(found[0]), recording)
