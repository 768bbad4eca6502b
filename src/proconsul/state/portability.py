"""Compares a state with what other releases can store, and with what has an effect here.

All functions only read. Those that return `Steps` visit every instance and check.

These data of Consul are stored, but have no effect or a reduced one:

- Resources, unknown kinds, the census and feature gates stay encoded (`state.kept`). `config delete` removes
  an entry of an unknown kind, under a leader of Consul or once all servers are ours.
- Unknown fields of config entries, ACL rows and queries are kept (`domain.codec.unknown_fields`). Peerings,
  their secrets and trust bundles keep theirs as protobuf, in the field `unknown`.
- Envoy extensions that we cannot apply still reach Consul's agents. Our proxy denies calls if one is required
  or could check access.
- A peering in an unknown state has no access, but nothing is removed. The API shows `UNDEFINED`.

See docs/design/compatibility.md.
"""

from collections.abc import Callable, Iterable, Iterator
from itertools import chain, islice, takewhile
from typing import Any, NamedTuple

from proconsul.compat.capabilities import Capability
from proconsul.compat.releases import (
    CONSUL_1_8,
    CONSUL_1_9,
    CONSUL_1_16,
    CONSUL_2_0_4,
    Release,
    has_unknown_formats,
    proconsul_release,
)
from proconsul.domain.acl import oidc
from proconsul.domain.acl.bindings import BIND_TYPES
from proconsul.domain.acl.parsing import parse_rules
from proconsul.domain.acl.rules import RulesError, Syntax
from proconsul.domain.acl.templates import TEMPLATES
from proconsul.domain.acl.types import ACLAuthMethod, ACLBindingRule, ACLPolicy, ACLRole, ACLToken
from proconsul.domain.catalog.types import NodeService
from proconsul.domain.codec.decoding import decode_large
from proconsul.domain.codec.unknown_fields import decode_whole
from proconsul.domain.errors import DomainError
from proconsul.domain.kv.types import DirEntry
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.ca.vault_config import parse_vault
from proconsul.domain.mesh.config_entries.kinds import (
    ENTRY_TYPES,
    ConfigEntry,
    ProxyConfigEntry,
    ServiceConfigEntry,
)
from proconsul.domain.mesh.config_entries.opaque import OpaqueEntry, lacking_fields
from proconsul.domain.queries.template import compile_template
from proconsul.domain.queries.types import PreparedQuery
from proconsul.domain.requirements import (
    may_be_guarded,
    requirements,
    unsupported_fields_in,
)
from proconsul.domain.system_metadata import KEY_PREFIX
from proconsul.state import peerings
from proconsul.state.restore import MemoryCheck, load, row_type_of, split_supplied
from proconsul.state.table import METADATA, TABLES
from proconsul.state.tables import GUARDED_COMMANDS, Tables
from proconsul.util import unsupported
from proconsul.util.errors import ProconsulError
from proconsul.util.refusal import Refusal
from proconsul.util.steps import Steps, run_to_completion
from proconsul.wire.msgpack_depth import cut_deep_values
lazy from proconsul.domain.mesh.config_entries.extensions.kinds import extension_problems

UNKNOWN = "proconsul does not know these kinds or fields, which a later version of Consul wrote"
DROPPED = "proconsul would drop these fields, which a later version of Consul wrote"
UNKNOWN_VALUES = "proconsul does not know these rules or values, so they may not restrict access"
_PROXY_DEFAULTS = ("proxy-defaults", "global")
_PLAIN_BIND_TYPES = frozenset({"service", "node", "role"})
_RESOURCE_API_RULES = frozenset({"identity", "identity_prefix"})
"""They apply only to the v2 resource API, whose resources are reported themselves."""


class Ineffective(NamedTuple):
    """A feature that we lack, and the stored entries that use it."""

    feature: str
    """A sentence with the remedy, from `util.unsupported`, or a constant of this module."""
    entries: list[str]
    """Sorted descriptions without secrets, such as `service-resolver/web: Redirect.Peer`."""


def examine(
    chunks: Iterable[bytes],
    on_key: Callable[[str], None] | None = None,
    *,
    check_memory: MemoryCheck | None = None,
) -> tuple[Tables, list[Ineffective]]:
    """Returns a snapshot's state without the KV store, and all that would lose its effect here.

    `on_key` gets the name of each key. It blocks for as long as a restore of these records.
    Raises `FsmError`, and the errors of `check_memory`.
    """
    dropped: list[tuple[str, str]] = []

    def without_keys() -> Iterator[bytes]:
        for records in split_supplied(chunks, check_memory):
            for record in records:
                if on_key and record[0] == MessageType.KVS:
                    on_key(decode_large(record[1:], DirEntry).key)
                dropped.extend(_dropped_fields(record))
            yield b"".join(record for record in records if record[0] != MessageType.KVS)

    tables, _ = load(without_keys())
    return tables, run_to_completion(without_effect(tables, dropped))


def _dropped_fields(record: bytes) -> Iterator[tuple[str, str]]:
    """Yields (feature, entry) for the unknown fields of a record whose table does not keep them."""
    # A federation state only repeats the catalog's gateways.
    if record[0] == MessageType.FEDERATION_STATE or (row_type := row_type_of(record[0])) is None:
        return
    row, unknown = decode_whole(cut_deep_values(record)[1:], row_type)
    for path in lacking_fields(unknown):
        name = f"node/{row.node}" if record[0] == MessageType.REGISTER else f"a {row_type.__name__}"
        yield unsupported.explain_path(path) or DROPPED, f"{name}: {path}"


def without_effect(t: Tables, more: Iterable[tuple[str, str]] = ()) -> Steps[list[Ineffective]]:
    """Returns all in a state that has no effect here, by feature. `more` has (feature, entry)."""
    found: dict[str, set[str]] = {}
    for feature, entry in chain(more, _kept_records(t), _mesh_settings(t)):
        found.setdefault(feature, set()).add(entry)
    is_from_later = any(map(has_unknown_formats, _server_versions(t)))
    for name, row, unknown in _rows(t):
        for path in (*unsupported_fields_in(row), *lacking_fields(unknown)):
            feature = unsupported.explain_path(path) or UNKNOWN
            found.setdefault(feature, set()).add(f"{name}: {path}")
        for feature, detail in _unsupported_values(t, row):
            found.setdefault(feature, set()).add(f"{name}: {detail}")
        for detail in _unknown_values(row) if is_from_later else ():
            found.setdefault(UNKNOWN_VALUES, set()).add(f"{name}: {detail}")
        yield
    return [Ineffective(feature, sorted(entries)) for feature, entries in sorted(found.items())]


def _server_versions(t: Tables) -> list[str]:
    servers = filter(None, (services.get("consul") for services in t.services.values()))
    return [(server.meta or {}).get("version", "") for server in servers]


def _unknown_values(row: Any) -> Iterator[str]:
    """Yields the values that a later Consul may have given a meaning. In earlier ones they had none."""
    match row:
        case ConfigEntry():
            yield from islice(row.problems(), 1)
        case ACLPolicy() if "deny" in row.rules.lower():
            try:
                keys = parse_rules(row.rules, Syntax(row.syntax)).unknown
            except RulesError as error:
                yield str(error)
            else:
                yield from (f"the rule {key}" for key in keys if key not in _RESOURCE_API_RULES)
        case ACLToken() | ACLRole():
            names = (policy.template_name for policy in row.templated_policies or ())
            yield from (f"the template {name}" for name in names if name not in TEMPLATES)
        case ACLBindingRule() if row.bind_type not in BIND_TYPES:
            yield f"BindType {row.bind_type}"


def _unsupported_values(t: Tables, row: Any) -> Iterator[tuple[str, str]]:
    """Yields (feature, detail) for the values that we lack in the fields that we have."""
    match row:
        case NodeService(proxy=proxy) if proxy.mutual_tls_mode == "permissive":
            # Consul's agents copy the mode of the defaults to the catalog.
            keys = (("service-defaults", proxy.destination_service_name), _PROXY_DEFAULTS)
            modes = (getattr(t.config_entries.get(key), "mutual_tls_mode", "") for key in keys)
            if next(filter(None, modes), "") != "permissive":
                yield unsupported.PROXY_TLS_MODE, "Proxy.MutualTLSMode"
        case ACLAuthMethod(type=oidc.TYPE) if not row.is_global:
            yield unsupported.LOGINS, "oidc with local tokens"
        case ACLAuthMethod(type=kind) if kind not in ("jwt", "kubernetes", oidc.TYPE):
            yield unsupported.LOGINS, kind
        case ConfigEntry(KIND="jwt-provider") if problem := next(row.problems(), ""):
            yield unsupported.JWT_SETTINGS, problem
        case ProxyConfigEntry() | ServiceConfigEntry() if row.envoy_extensions:
            if any(each.name == unsupported.LAMBDA_EXTENSION for each in row.envoy_extensions):
                yield unsupported.LAMBDA, "EnvoyExtensions"
            elif problem := next(extension_problems(row.envoy_extensions), ""):
                yield unsupported.EXTENSION_SETTINGS, problem
        case PreparedQuery() if row.template.type:
            try:
                compile_template(row)
            except DomainError:
                yield unsupported.TEMPLATES, "Template"


def _mesh_settings(t: Tables) -> Iterator[tuple[str, str]]:
    for ca in t.ca_config.values():
        if ca.provider == "vault":
            try:
                parse_vault(ca.config)
            except ProconsulError as error:
                yield unsupported.CA_PROVIDER, f"CA provider vault: {error}"
        elif ca.provider not in ("", "consul"):
            yield unsupported.CA_PROVIDER, f"CA provider {ca.provider}"
    for name, config in proxy_configs(t):
        if config.get(unsupported.COLLECTOR_SETTING):
            yield unsupported.COLLECTOR, name


def proxy_configs(t: Tables) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yields (description, `Config`) of the proxy defaults, and of all proxies and their upstreams."""
    if config := getattr(t.config_entries.get(_PROXY_DEFAULTS), "config", None):
        yield "/".join(_PROXY_DEFAULTS), config
    for node, services in t.services.items():
        for key, row in services.items():
            configs = (
                row.proxy.config,
                *(upstream.config for upstream in row.proxy.upstreams or ()),
            )
            yield from ((f"service/{key} on {node}", config) for config in configs if config)


def _kept_records(t: Tables) -> Iterator[tuple[str, str]]:
    for kind, name in t.kept.get(MessageType.CONFIG_ENTRY, ()):
        yield unsupported.KINDS.get(kind, UNKNOWN), f"{kind}/{name}"
    for group, kind, name, _ in t.kept.get(MessageType.RESOURCE_OPERATION, ()):
        yield unsupported.RESOURCE_API, f"{group}.{kind}/{name}"
    for peering in t.peerings.values():
        if peering.unknown:
            yield UNKNOWN, f"peering/{peering.name}"
    for bundle in t.trust_bundles.values():
        if bundle.unknown:
            yield UNKNOWN, f"the trust bundle of peering/{bundle.peer_name}"


def _rows(t: Tables) -> Iterator[tuple[str, Any, Any]]:
    """Yields (name, row, unknown fields) of all rows that have gained fields. Writes may come between."""
    for key, entry in list(t.config_entries.items()):
        yield "/".join(key), entry, t.unknown.get((MessageType.CONFIG_ENTRY, key))
    for record, table in TABLES.items():
        for row_id, row in list(table.rows(t).items()):
            # The key of a token is its secret, and so is that of an unnamed query.
            name = row.accessor_id if isinstance(row, ACLToken) else getattr(row, "name", "")
            yield f"{table.noun}/{name or row_id[:8]}", row, t.unknown.get((record, row_id))
    for node, node_row in list(t.nodes.items()):
        yield f"node/{node}", node_row, None
        for noun, rows in (("service", t.services), ("check", t.checks)):
            for row_id, row in list(rows.get(node, {}).items()):
                yield f"{noun}/{row_id} on {node}", row, None


def unshareable(t: Tables, release: Release) -> Steps[Refusal | None]:
    """Returns one thing in a state that rules out a quorum with servers of this release, or None."""
    if found := _unshareable_table(t, release):
        return found
    for name, row, _ in chain(_rows(t), _other_rows(t)):
        for path, needs in requirements(row):
            if not release.has(needs):
                return Refusal(f"{path} of {name}")
        binds_policy = isinstance(row, ACLBindingRule) and row.bind_type not in _PLAIN_BIND_TYPES
        if binds_policy and not release.has(Capability.TEMPLATED_POLICIES):
            return Refusal(f"BindType {row.bind_type} of {name}")
        yield
    return None


def _unshareable_table(t: Tables, release: Release) -> Refusal | None:
    is_opaque = release.has(Capability.OPAQUE_ENTRIES)
    if not release.has(Capability.PEERING) and (names := peerings.active(t)):
        return Refusal(f"the peering {names[0]}")
    for kind, name in chain(t.config_entries, t.kept.get(MessageType.CONFIG_ENTRY, ())):
        if not release.has(ENTRY_TYPES.get(kind, OpaqueEntry(kind)).NEEDS):
            return Refusal(f"the config entry {kind}/{name}")
    if MessageType.FEATURE_GATES in t.kept and not release.has(Capability.FEATURE_GATES):
        return Refusal("the feature gates of Consul 2.1")
    for record in () if is_opaque else t.kept:
        if not release.has(Capability.SCHEMA_1_16) or record == MessageType.CENSUS:
            return Refusal(f"records of type {record}")
    if not release.has(Capability.SYSTEM_METADATA) and (rows := METADATA.rows(t)):
        return Refusal(f"system metadata ({min(rows).partition(':')[0]})")
    return None


def _other_rows(t: Tables) -> Iterator[tuple[str, Any, None]]:
    """Continues `_rows` with the tables whose type has gained a field in a release of ours."""
    small = (t.sessions, t.ca_roots, t.ca_config, t.ca_provider_states, t.autopilot, t.virtual_ips)
    for rows in (*(list(table.values()) for table in small), t.kvs.part().values()):
        for row in takewhile(lambda row: may_be_guarded(type(row)), rows):
            yield f"a {type(row).__name__}", row, None


def oldest_reader(t: Tables) -> Release:
    """Returns the oldest release that a server with this state can run. It reads only small tables."""
    used = t.needed if GUARDED_COMMANDS in t.index else Capability.NONE
    keys = METADATA.rows(t)
    if any(not key.startswith(KEY_PREFIX) for key in keys):
        candidates = [] if t.rules.allocates_virtual_ips else [CONSUL_1_9]
        candidates += CONSUL_1_16, CONSUL_2_0_4
    else:  # No later Consul was ever here, or there would be keys of its own.
        candidates = [] if keys else [CONSUL_1_8]
    needs = {used, *(ENTRY_TYPES[kind].NEEDS for kind, _ in t.config_entries)}
    readers = (release for release in candidates if all(map(release.has, needs)))
    return next(readers, proconsul_release(used))
