"""`/v1/discovery-chain` (`agent/discovery_chain_endpoint.go`)."""

from typing import Any

from msgspec import field

from proconsul.domain.base import GoStruct
from proconsul.domain.catalog.types import MeshGatewayConfig
from proconsul.domain.codec.json_view import json_struct
from proconsul.domain.golang.parse import GoDecodeError, parse_json, with_floats
from proconsul.domain.golang.weak_decode import WeakDecodeError, kind_name, weak_decode
from proconsul.domain.mesh.discovery_chain.types import (
    CompiledDiscoveryChain,
    DiscoveryChainResponse,
)
from proconsul.domain.mesh.requests import DiscoveryChainRequest
from proconsul.interfaces.http.api import HandlerResult, HttpApi, complete
from proconsul.interfaces.http.errors import bad_request, decode_errors, refused
from proconsul.interfaces.http.json_body import Row
from proconsul.interfaces.http.options import query_options
from proconsul.interfaces.http.query import ApiRequest
from proconsul.net.http import Response
from proconsul.reads.agent_cache.types import DISCOVERY_CHAIN
from proconsul.rpc import methods

_GATEWAY_MODES = frozenset({"", "none", "local", "remote"})


class DiscoveryChainOverrides(GoStruct, frozen=True, gc=False):
    """A proxy's own settings, which override those of the config entries."""

    override_mesh_gateway: MeshGatewayConfig = field(default_factory=MeshGatewayConfig)
    override_protocol: str = ""
    override_connect_timeout_ns: int = 0


def read(api: HttpApi, req: ApiRequest) -> HandlerResult:
    """Returns the routing of a service, compiled from its config entries."""
    return _read(api, req, _options(api, req))


async def read_overridden(api: HttpApi, req: ApiRequest) -> Response:
    """Returns the routing of a service for a proxy with settings of its own."""
    options = _options(api, req)
    with decode_errors("Bad request: Request decoding failed", WeakDecodeError):
        given = await api.decode(_overrides, req.request.body)
    if given.override_mesh_gateway.mode not in _GATEWAY_MODES:
        raise bad_request("Invalid OverrideMeshGateway.Mode parameter")
    overrides = {name: getattr(given, name) for name in DiscoveryChainOverrides.__struct_fields__}
    return await complete(_read(api, req, options | overrides))


def _options(api: HttpApi, req: ApiRequest) -> dict[str, Any]:
    options = query_options(req, api.config)
    if not req.rest:
        raise refused("Missing chain name")
    return options


def _read(api: HttpApi, req: ApiRequest, options: dict[str, Any]) -> HandlerResult:
    request = DiscoveryChainRequest(
        name=req.rest, evaluate_in_datacenter=req.first("compile-dc"), any_form=True, **options
    )

    def render(out: DiscoveryChainResponse) -> Response:
        return api.json(req, Row(out.chain, _view), api.meta(out, request), cache=True)

    return api.query(methods.DISCOVERY_CHAIN_GET, request, render, cache=DISCOVERY_CHAIN)


def _overrides(body: bytes) -> DiscoveryChainOverrides:
    raw = with_floats(parse_json(body)) or {}
    if not isinstance(raw, dict):
        raise GoDecodeError(
            f"json: cannot unmarshal {kind_name(raw)} into Go value of type map[string]interface {{}}"
        )
    found, _ = weak_decode(raw, DiscoveryChainOverrides)
    return found


def _view(chain: CompiledDiscoveryChain | None) -> dict[str, Any]:
    return {"Chain": None if chain is None else json_struct(chain)}
