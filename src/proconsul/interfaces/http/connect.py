"""The mesh's CA: its settings and leaf certificates, and the check of a connection.

It follows `agent/connect_ca_endpoint.go` and the `AgentConnect...` handlers of
`agent/agent_endpoint.go`.
"""

import asyncio
from contextlib import suppress
from functools import partial
from typing import Any

from msgspec.structs import replace

from proconsul.domain.api.json_decode import decode_struct
from proconsul.domain.base import GoStruct
from proconsul.domain.codec.json_view import json_fields, json_struct
from proconsul.domain.diagnosis.call_outcomes import CallOutcome
from proconsul.domain.diagnosis.history import DialReport
from proconsul.domain.errors import PermissionDeniedError, ProviderStateError, UnknownMethodError
from proconsul.domain.golang.parse import parse_json
from proconsul.domain.mesh.ca import types as ca
from proconsul.domain.mesh.ca.anchors import MeshAnchors, person_tag
from proconsul.domain.options import DCSpecificRequest
from proconsul.interfaces.http.api import HttpApi
from proconsul.interfaces.http.errors import (
    HttpError,
    bad_request,
    decode_errors,
    refused,
    refusing,
)
from proconsul.interfaces.http.options import is_set, query_options
from proconsul.interfaces.http.query import ApiRequest
from proconsul.interfaces.http.shapes.mesh import ConnectAuthorization, TrustAnchorBundle
from proconsul.mesh.connect import AuthorizeRequestError
from proconsul.net.http import Response
from proconsul.reads.agent_cache.types import CA_ANCHORS
from proconsul.rpc import methods
from proconsul.runtime.workers import compute
from proconsul.util.errors import ProconsulError
lazy from proconsul.pki.anchors import bundle, local_bundle

TARGET_CHARS_MAX = 512
REPORT_S = 1.0
"""How long a request for a leaf waits until a server has noted its `target`."""


class ConnectAuthorizeRequest(GoStruct, frozen=True, gc=False):
    """The body of an authorize request. Errors show the name of this class to clients.

    The serial shows whether the certificate is that of a revoked machine. Consul ignores it.
    """

    target: str = ""
    client_cert_uri: str = ""
    client_cert_serial: str = ""


class CAConfigurationUpdate(GoStruct, frozen=True, gc=False):
    """The body that replaces the configuration. Clients cannot set the cluster's id."""

    GO_NAME = "CAConfiguration"

    provider: str = ""
    config: dict[str, Any] | None = None
    state: dict[str, str] | None = None
    force_without_cross_signing: bool = False
    create_index: int = 0
    modify_index: int = 0


async def leaf(api: HttpApi, req: ApiRequest) -> Response:
    """Returns a certificate for a service."""
    if req.rest.encode(errors="ignore").decode() != req.rest:
        raise bad_request("A certificate needs a service name that is valid UTF-8")
    options = query_options(req, api.config)
    renew = req.has("renew") and req.first("renew") != "false"
    token = options.get("token", "")
    outcome = req.first("outcome")
    if outcome not in ("", *CallOutcome):
        raise bad_request(f"outcome must be one of {', '.join(CallOutcome)}")
    try:
        found = await api.agent.connect.leaf(
            req.rest,
            options["datacenter"],
            token,
            *_waiting(options),
            renew=renew,
            person=req.first("person"),
        )
    except PermissionDeniedError:
        await _report_call(api, req, token, CallOutcome.REFUSED.value)
        raise
    await _report_call(api, req, token, outcome)
    cert = found.cert
    head = _cached(hit=found.hit, age_s=found.age_s)
    head += b"X-Consul-Index: %d\r\n" % cert.modify_index
    return api.json(req, json_struct(cert), head)


async def _report_call(api: HttpApi, req: ApiRequest, token: str, outcome: str) -> None:
    """Passes the call on to the history, if the request names a target."""
    if target := req.first("target")[:TARGET_CHARS_MAX]:
        report = DialReport(token=token, service=req.rest, target=target, outcome=outcome)
        with suppress(ProconsulError, TimeoutError):  # The call must work without the history.
            async with asyncio.timeout(REPORT_S):
                await api.agent.rpc(methods.FEDERATION_REPORT_DIAL, report)


async def authorize(api: HttpApi, req: ApiRequest) -> Response:
    """Says whether the owner of a certificate may connect to a native service."""
    request = await api.decode(partial(_decode, ConnectAuthorizeRequest), req.request.body)
    with refusing(AuthorizeRequestError):
        allowed, reason, meta = await api.agent.connect.authorize(
            request.target, request.client_cert_uri, api.token(req), request.client_cert_serial
        )
    return api.json(
        req, ConnectAuthorization(allowed, reason), _cached(hit=meta.hit, age_s=meta.age_s)
    )


async def anchors(api: HttpApi, req: ApiRequest) -> Response:
    """Returns the mesh's trust anchors. They are public, like the roots."""
    request = replace(DCSpecificRequest(**query_options(req, api.config)), token="", filter="")
    try:
        if is_set(req, "counts-only"):
            own = DCSpecificRequest(datacenter=request.datacenter or api.config.identity.datacenter)
            cached, _ = await api.agent.cache.get(CA_ANCHORS, own)
            return api.json(req, _anchor_bundle(MeshAnchors(cutoffs=cached.cutoffs)))
        found = await api.agent.rpc(methods.CONNECT_CA_ANCHORS, request)
    except UnknownMethodError:
        raise HttpError(404, "These servers have no trust anchors: use the roots") from None
    return api.json(req, await compute(_anchor_bundle, found), api.meta(found))


def _anchor_bundle(found: MeshAnchors) -> TrustAnchorBundle:
    branches = {name: bundle(own) for name, own in found.branches.items()}
    return TrustAnchorBundle(
        local_bundle(found),
        found.cutoffs.of_any_source(),
        branches,
        found.cutoffs.called or {},
        in_branch=bool(found.own.anchors),
        personal_identities=list(map(person_tag, found.personal.names if found.personal else ())),
    )


async def configuration(api: HttpApi, req: ApiRequest) -> Response:
    """Returns the CA's configuration, which contains its key if the user set one."""
    options = query_options(req, api.config)
    out = await api.agent.rpc(methods.CONNECT_CA_CONFIGURATION_GET, DCSpecificRequest(**options))
    return api.json(req, json_fields(replace(out, config=None)) | {"Config": _plain(out.config)})


async def set_configuration(api: HttpApi, req: ApiRequest) -> Response:
    """Replaces the configuration of the mesh's CA."""
    options = query_options(req, api.config)
    given = await api.decode(partial(_decode, CAConfigurationUpdate), req.request.body)
    config = ca.CAConfiguration(
        provider=given.provider,
        config=given.config,
        state=given.state,
        force_without_cross_signing=given.force_without_cross_signing,
        modify_index=given.modify_index,
    )
    request = ca.CARequest(
        datacenter=options["datacenter"], token=options.get("token", ""), config=config
    )
    try:
        await api.agent.rpc(methods.CONNECT_CA_CONFIGURATION_SET, request)
    except ProviderStateError as error:
        if error.is_bare:  # as in Consul
            raise refused(
                "Provider State is read-only. It must be omitted or identical to the current value"
            ) from error
        raise
    return Response(200)


def _decode(type_: Any, body: bytes) -> Any:
    with decode_errors("Bad request: Request decode failed"):
        value = parse_json(body)
        if isinstance(value, dict) and "force_without_cross_signing" in value:
            value = dict(value)
            value["ForceWithoutCrossSigning"] = value.pop("force_without_cross_signing")
        return decode_struct(value, type_)


def _waiting(options: dict[str, Any]) -> tuple[int, float]:
    return options.get("min_query_index", 0), options.get("max_query_time_ns", 0) / 1e9


def _cached(*, hit: bool, age_s: float) -> bytes:
    return b"X-Cache: HIT\r\nAge: %.0f\r\n" % age_s if hit else b"X-Cache: MISS\r\n"


def _plain(value: Any) -> Any:
    """Returns the value with bytes as text, since Go servers store some text as bytes."""
    if isinstance(value, bytes):
        return value.decode("utf-8", "replace")
    if isinstance(value, dict):
        return {key: _plain(item) for key, item in sorted(value.items())}
    return [_plain(item) for item in value] if isinstance(value, list) else value
