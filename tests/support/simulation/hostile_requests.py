"""Generates a request for any RPC from its type, and aims it at real objects by the names of its fields."""

import random
from collections.abc import Mapping, Sequence
from contextlib import suppress
from copy import replace
from enum import Enum
from functools import cache
from typing import Any, get_args, get_origin

import msgspec

from proconsul.compat.releases import THIS_BUILD
from proconsul.domain.base import non_optional, raw_bytes
from proconsul.domain.enrolment.agent_ca import SignedRequest
from proconsul.domain.federation.sync import ChangesResponse, KnownRows, RowKind, UnitChangesRequest
from proconsul.domain.mesh.config_entries.kinds import ProxyConfigEntry
from proconsul.pki import agent_ca
from proconsul.pki.agent_proofs import sign_request
from proconsul.rpc.table import Method
from proconsul.util.type_aliases import expand_aliases
from tests.support.simulation.machine import Machine
from tests.support.simulation.replicas import server_of
from tests.support.simulation.thief import ca_state

VICTIM = "victim"
"""The name of all objects that `plant_victims` creates."""
DEPTH_MAX = 4
UNITS = (
    ["acl-policies", "acl-roles", "acl-tokens"],
    ["config-entries", "intentions", "directories"],
)
_WAITS = ("min_query_index", "max_query_time_ns")


@cache
def _fields(kind: Any) -> list[msgspec.structs.FieldInfo]:
    declared = msgspec.structs.fields(kind)
    return [replace(field, type=expand_aliases(field.type)) for field in declared]


def plant_victims(primary: Machine, secret: str) -> None:
    """Creates one object of each common kind. Those that no branch may read contain the secret."""
    service = {"Service": VICTIM, "Port": 80, "Meta": {"password": secret}}
    check = {"Name": VICTIM, "ServiceID": VICTIM, "Output": secret, "Status": "passing"}
    node = {"Node": VICTIM, "Address": "10.1.9.9", "NodeMeta": {"password": secret}}
    primary.put("/v1/catalog/register", node | {"Service": service, "Check": check})
    primary.put(f"/v1/kv/{VICTIM}", secret.encode())
    primary.put("/v1/session/create", {"Name": secret, "Node": VICTIM, "NodeChecks": []})
    primary.put("/v1/acl/policy", {"Name": VICTIM})
    primary.put("/v1/acl/role", {"Name": VICTIM})
    primary.put("/v1/acl/token", {"Description": VICTIM})
    primary.put("/v1/config", {"Kind": "service-defaults", "Name": VICTIM})
    query = {"Name": VICTIM, "Service": {"Service": VICTIM, "Tags": [f"!{secret}"]}}
    assert primary.http("POST", "/v1/query", query)


def request_for_all(
    site: str, kinds: list[str], token: str = "", earlier: ChangesResponse | None = None
) -> UnitChangesRequest:
    """Returns a valid request of `Replication.Changes`, by which a site says that all its buckets are empty.

    It gets only digests, unless it has those of an `earlier` response.
    """
    shares = [row.share for row in (earlier and earlier.shares) or ()]
    digests = {share.prefix: share.version.digest for share in shares}
    buckets = raw_bytes(bytes(range(256)))
    return UnitChangesRequest(
        token=token,
        datacenter="dc1",
        site=site,
        kinds=kinds,
        capabilities=THIS_BUILD.capabilities.to_tag(),
        known=[KnownRows(kind.prefix, digests.get(kind.prefix, ""), buckets) for kind in RowKind],
    )


def targets_at(server: Machine, token: str, site: str) -> dict[str, Sequence[Any]]:
    """Returns values by `field` or `Struct.field`. The first ones together make valid requests.

    It reads the IDs from the server's memory, as if the attacker had guessed them all. `site` is the
    attacker's datacenter.
    """
    tables = server_of(server).store.tables
    rows = [row for table in tables.rows.values() for row in table.values()]
    rows.sort(key=lambda row: VICTIM not in repr(row))
    machines = server.federation.machines.values()
    datacenters = [server.datacenter, *sorted({machine.datacenter for machine in machines})]
    state = ca_state(server)

    def ids(kind: str, field: str = "id") -> list[str]:
        return [getattr(row, field) for row in rows if type(row).__name__ == kind] or [""]

    groups: dict[str, Sequence[Any]] = {
        "token": [token],
        "datacenter target about source_datacenter target_datacenter": datacenters,
        "node source_node": [VICTIM, *(machine.name for machine in machines)],
        "RevokeRequest.node GrantRequest.node ServerReportRequest.node": [server.name, VICTIM],
        "name key service service_name query_id_or_name destination_name": [VICTIM, "consul", ""],
        "source_name ACLPolicy.name ACLRole.name PreparedQuery.name GenerateTokenRequest.peer_name": [
            "intruder"
        ],
        "RevokeRequest.key Intention.source_datacenter": [""],
        "site": [site, site, *datacenters],
        "UnitChangesRequest.kinds": [*UNITS, ["live-tokens"], [*UNITS[0], *UNITS[1]]],
        "UnitChangesRequest.capabilities": [THIS_BUILD.capabilities.to_tag()],
        "services": [(VICTIM,)],
        "address": ["192.0.2.66"],
        "RaftRemovePeerRequest.address": [f"{server.address}:8300"],
        "op": ["create", "update", "upsert", "delete", "destroy"],
        "KVSRequest.op ACLRequest.op verb": ["set", "get", "delete", "delete-tree"],
        "ConfigEntryRequest.op FederationStateRequest.op": ["upsert", "delete"],
        "ConfigEntryRequest.entry": [ProxyConfigEntry(name="global", config={"hostile": "yes"})],
        "ConfigEntryQuery.kind": ["service-defaults", "inline-certificate", "service-intentions"],
        "ChecksInStateRequest.state": ["any"],
        "source_type": ["consul"],
        "IntentionQueryMatch.type": ["destination", "source"],
        "roles": [("client",), ("server", "gateway")],
        "action": ["allow", "deny"],
        "source_ns destination_ns namespace": ["default"],
        "operation": ["list", "install"],
        "KeyringRequest.key": ["A" * 43 + "="],
        "token_id": [*ids("ACLToken", "accessor_id"), token],
        "token_id_type": ["accessor", "secret"],
        "accessor_ids": [ids("ACLToken", "accessor_id")],
        "policy_id": ids("ACLPolicy"),
        "policy_ids": [ids("ACLPolicy")],
        "role_id": ids("ACLRole"),
        "role_ids": [ids("ACLRole")],
        "auth_method_name": ids("ACLAuthMethod", "name"),
        "query_id": ids("PreparedQuery"),
        "session_id": [*tables.sessions, ""],
        "include_local include_global force": [True, False],
        "csr": [agent_ca.signing_request(agent_ca.new_key())],
        "root_id": [*(root.key_id for root in (state.trust.roots if state else ())), ""],
    }
    return {name: values for names, values in groups.items() for name in names.split()}


class RequestGenerator:
    """`identity` is the certificate chain and the key that sign requests to the agents' CA."""

    def __init__(
        self, targets: Mapping[str, Sequence[Any]], identity: str, rng: random.Random
    ) -> None:
        self._targets = targets
        self._identity = identity
        self._rng = rng

    def request(self, method: Method, datacenter: str, *, is_plain: bool) -> Any:
        """Returns a request to the datacenter. A plain one has the first targets, and no other options."""
        request = self._value(method.request, 0, is_plain)
        if hasattr(request, method.datacenter_field):
            request = replace(request, **{method.datacenter_field: datacenter})
        if isinstance(request, SignedRequest):
            return sign_request(request, self._identity)
        return request

    def _value(self, kind: Any, depth: int, is_plain: bool) -> Any:
        kind = _bare(kind)
        origin = get_origin(kind)
        if _is_struct(kind):
            return self._struct(kind, depth, is_plain)
        if origin is dict:
            key = self._rng.choice(self._targets["datacenter"])
            return {key: self._value(get_args(kind)[1], depth, is_plain)}
        if origin in (list, tuple):
            items = (item for item in get_args(kind) if item is not ...)
            return origin(self._value(item, depth, is_plain) for item in items)
        if isinstance(kind, type) and issubclass(kind, Enum):
            return self._rng.choice(list(kind))
        text = self._rng.choice([VICTIM, *self._targets["datacenter"]])
        scalars = {bool: True, int: 1, float: 1.0, bytes: b"x", msgspec.Raw: raw_bytes(b"x")}
        return scalars.get(kind, text)

    def _struct(self, kind: Any, depth: int, is_plain: bool) -> Any:
        values = {}
        for field in _fields(kind):
            bare = _bare(field.type)
            named = None if _is_struct(bare) else self._targets.get(field.name)
            targets = self._targets.get(f"{kind.__name__}.{field.name}", named)
            is_payload = _is_struct(bare) and field.default is not msgspec.UNSET and depth == 0
            is_needed = (
                field.required or is_payload or field.name in ("ops", "kv", "dir_ent", "service")
            )
            is_drawn = not is_plain and depth < DEPTH_MAX and self._rng.random() < 0.2
            if targets and (_is_struct(bare) or _fits(targets[0], field.type)):
                values[field.name] = targets[0] if is_plain else self._rng.choice(targets)
            elif (is_needed or is_drawn) and field.name not in _WAITS:
                values[field.name] = self._value(bare, depth + 1, is_plain)
        return kind(**values)


@cache
def _bare(kind: Any) -> Any:
    """Returns a type without annotations, `None` and `UnsetType`."""
    inner = get_args(kind)[0] if hasattr(kind, "__metadata__") else non_optional(kind)
    return kind if inner is kind else _bare(inner)


def _is_struct(kind: Any) -> bool:
    return isinstance(kind, type) and issubclass(kind, msgspec.Struct)


def _fits(value: Any, kind: Any) -> bool:
    with suppress(msgspec.ValidationError):
        msgspec.convert(value, kind)
        return True
    return False
