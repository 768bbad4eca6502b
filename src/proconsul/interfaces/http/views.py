"""The JSON of the agent's own endpoints, where Consul sends the structs of its API client.

All other responses use `domain.codec.json_view`.
"""

import hashlib
from collections.abc import Callable
from functools import cache
from typing import Any

from proconsul.domain.api.client_json import check_for_client, in_client_order
from proconsul.domain.catalog.types import CONNECT_PROXY, DEFAULT_WEIGHTS, HealthCheck, NodeService
from proconsul.domain.codec.json_view import View, compile_view, json_view
from proconsul.domain.fields import declared_fields
from proconsul.domain.golang.hashstructure import NamedStruct, go_hash
from proconsul.domain.golang.json import to_json

_OMITTED_IF_EMPTY = ("CreateIndex", "ModifyIndex", "Proxy", "Connect")
_ALWAYS_IN_UPSTREAM = frozenset({"DestinationName", "MeshGateway"})
_PLAIN = frozenset(
    {"ID", "Service", "Tags", "Meta", "Port", "Address", "Weights", "EnableTagOverride"}
)
_PLAIN_BYTES_MAX = 2048
_ZEROS: View = {
    "Kind": "", "SocketPath": "", "TaggedAddresses": {}, "CreateIndex": 0, "ModifyIndex": 0,
    "ContentHash": "", "Proxy": 0, "Connect": 0, "PeerName": "",
}  # fmt: skip
"""The other fields that Consul 1.16 hashes."""


def agent_service(row: NodeService, content_hash: str = "") -> View:
    """Returns a local service in the form of Consul's API client (`buildAgentService`)."""
    view = _service_view()(row)
    weights = row.weights or DEFAULT_WEIGHTS
    view["Meta"] = view["Meta"] or {}
    view["Weights"] = {"Passing": max(weights.passing, 1), "Warning": weights.warning}
    view["Proxy"] = _proxy(view["Proxy"]) if row.kind == CONNECT_PROXY or row.is_gateway else None
    view["Connect"] = {"Native": True} if row.connect.native else None
    if content_hash:
        view = in_client_order(view | {"ContentHash": content_hash})
    for key in _OMITTED_IF_EMPTY:
        if not view[key]:
            del view[key]
    return view


def service_hash(row: NodeService) -> str:
    """Returns the `ContentHash`. It equals Consul's for a plain service, which the tests of clients expect.

    Other services get SHA-256, which is much faster here.
    """
    view = agent_service(row)
    if len(encoded := to_json(view)) > _PLAIN_BYTES_MAX or view.keys() - _PLAIN:
        return hashlib.sha256(encoded).digest()[:8].hex()
    fields = _ZEROS | view | {"Weights": NamedStruct("AgentWeights", view["Weights"])}
    return f"{go_hash(NamedStruct('AgentService', fields)):x}"


@cache
def _service_view() -> Callable[[NodeService], View]:
    fields = {field.encode_name: field for field in declared_fields(NodeService)}
    return compile_view(in_client_order(fields).values())


def _proxy(view: View) -> View:
    """Omits the empty fields of upstreams."""
    upstreams = [
        {key: value for key, value in upstream.items() if value or key in _ALWAYS_IN_UPSTREAM}
        for upstream in view.get("Upstreams", ())
    ]
    return view | {"Upstreams": upstreams} if upstreams else view


def agent_health_check(row: HealthCheck) -> View:
    """Returns a check for `/v1/agent/health/service/`, which has Go's zero values in some fields."""
    zeros = {"Type": "", "Definition": None, "CreateIndex": 0, "ModifyIndex": 0}
    return check_for_client(json_view(row) | zeros | {"ServiceTags": row.service_tags or None})


def member(row: Any) -> dict[str, Any]:
    """Returns a member of the gossip pool."""
    return {
        "Name": row.name,
        "Addr": row.address[0],
        "Port": row.address[1],
        "Tags": dict(sorted(row.tags.items())),
        "Status": int(row.status),
        "ProtocolMin": row.protocol_min,
        "ProtocolMax": row.protocol_max,
        "ProtocolCur": row.protocol_cur,
        "DelegateMin": row.delegate_min,
        "DelegateMax": row.delegate_max,
        "DelegateCur": row.delegate_cur,
    }
