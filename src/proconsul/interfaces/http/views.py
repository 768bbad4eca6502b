"""The JSON of the agent's own endpoints, where Consul sends the structs of its API client, and of groups.

All other responses use `domain.codec.json_view`.
"""

import hashlib
from collections.abc import Callable
from functools import cache
from typing import Any

from msgspec import UNSET, Struct, UnsetType

from proconsul.domain.api.client_json import check_for_client, in_client_order
from proconsul.domain.base import GoStruct
from proconsul.domain.catalog.types import (
    CONNECT_PROXY,
    DEFAULT_WEIGHTS,
    ConnectProxyConfig,
    HealthCheck,
    NodeService,
    Upstream,
)
from proconsul.domain.codec.json_view import View, compile_view, json_fields
from proconsul.domain.fields import Tag, declared_fields
from proconsul.domain.golang.hashstructure import NamedStruct, go_hash
from proconsul.domain.golang.json import fields_of, to_json

_ALWAYS_IN_UPSTREAM = frozenset({"DestinationName", "MeshGateway"})
_GIVEN = (
    "weights",
    "create_index",
    "modify_index",
    "content_hash",
    "proxy",
    "connect",
    "datacenter",
)
_PLAIN = frozenset(
    {"ID", "Service", "Tags", "Meta", "Port", "Address", "Weights", "EnableTagOverride"}
)
_PLAIN_BYTES_MAX = 2048
_ZEROS: View = {
    "Kind": "", "SocketPath": "", "TaggedAddresses": {}, "CreateIndex": 0, "ModifyIndex": 0,
    "ContentHash": "", "Proxy": 0, "Connect": 0, "PeerName": "",
}  # fmt: skip
"""The other fields that Consul 1.16 hashes."""


def agent_service(
    row: NodeService, content_hash: str = "", datacenter: str | UnsetType = UNSET
) -> Struct:
    """Returns a local service in the form of Consul's API client (`buildAgentService`)."""
    weights = row.weights or DEFAULT_WEIGHTS
    return _service_view()(
        row,
        weights={"Passing": max(weights.passing, 1), "Warning": weights.warning},
        create_index=row.create_index or UNSET,
        modify_index=row.modify_index or UNSET,
        content_hash=content_hash or UNSET,
        proxy=_proxy(row.proxy) if row.kind == CONNECT_PROXY or row.is_gateway else UNSET,
        connect={"Native": True} if row.connect.native else UNSET,
        datacenter=datacenter,
    )


def service_hash(row: NodeService) -> str:
    """Returns the `ContentHash`. It equals Consul's for a plain service, which the tests of clients expect.

    Other services get SHA-256, which is much faster here.
    """
    view = fields_of(agent_service(row))
    if len(encoded := to_json(view)) > _PLAIN_BYTES_MAX or view.keys() - _PLAIN:
        return hashlib.sha256(encoded).digest()[:8].hex()
    weights = NamedStruct("AgentWeights", view["Weights"])
    fields = _ZEROS | view | {"Meta": row.meta or {}, "Weights": weights}
    return f"{go_hash(NamedStruct('AgentService', fields)):x}"


class _AddedFields(GoStruct, frozen=True):
    """The fields that responses add to rows of the catalog."""

    content_hash: str
    datacenter: str


@cache
def _service_view() -> Callable[..., Struct]:
    declared = (*declared_fields(NodeService), *declared_fields(_AddedFields))
    fields = {field.encode_name: field for field in declared}
    fields["Meta"] = fields["Meta"]._replace(tags=Tag.NEVER_NULL)
    return compile_view(in_client_order(fields).values(), given=_GIVEN)


def _proxy(proxy: ConnectProxyConfig) -> Struct:
    view, upstream_view = _proxy_views()
    return view(proxy, upstreams=list(map(upstream_view, proxy.upstreams or ())) or UNSET)


@cache
def _proxy_views() -> tuple[Callable[..., Struct], Callable[..., Struct]]:
    """Returns the views of a proxy and of an upstream, whose empty fields the client omits."""
    upstream = (
        field
        if field.encode_name in _ALWAYS_IN_UPSTREAM
        else field._replace(tags=field.tags | Tag.OMIT_EMPTY)
        for field in declared_fields(Upstream)
    )
    proxy_view = compile_view(declared_fields(ConnectProxyConfig), given=("upstreams",))
    return proxy_view, compile_view(upstream)


def agent_health_check(row: HealthCheck) -> View:
    """Returns a check for `/v1/agent/health/service/`, which has Go's zero values in some fields."""
    zeros = {"Type": "", "Definition": None, "CreateIndex": 0, "ModifyIndex": 0}
    return check_for_client(json_fields(row) | zeros | {"ServiceTags": row.service_tags or None})


@cache
def member_check_view() -> Callable[..., Struct]:
    """Returns the view of a check in the response of a group, which also takes its `datacenter`."""
    _, datacenter = declared_fields(_AddedFields)
    return compile_view((*declared_fields(HealthCheck), datacenter), given=("datacenter",))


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
