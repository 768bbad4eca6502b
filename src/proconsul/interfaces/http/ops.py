"""`/v1/operator/keyring` and `/v1/event/` (`agent/operator_endpoint.go`, `event_endpoint.go`)."""

import asyncio
import base64
import re
import uuid
from functools import partial
from typing import Any

from proconsul.agent.events import VERSION_MAX, FiredEvent, ReceivedEvent, check_event, encode_event
from proconsul.domain.base import raw_bytes
from proconsul.domain.catalog.definitions import multierror
from proconsul.domain.codec.json_view import json_struct
from proconsul.domain.errors import AclNotFoundError
from proconsul.domain.golang.parse import parse_fields
from proconsul.domain.operator.types import EventFireRequest, KeyringRequest, KeyringResponse
from proconsul.interfaces.http.api import HttpApi
from proconsul.interfaces.http.errors import (
    HttpError,
    decode_errors,
    refused,
)
from proconsul.interfaces.http.json_body import Rows
from proconsul.interfaces.http.options import wait_options
from proconsul.interfaces.http.query import ApiRequest
from proconsul.interfaces.http.responses import filtered_head
from proconsul.net.http import Response
from proconsul.rpc import methods
from proconsul.runtime.time_limit import wait_for_event
from proconsul.util.gobool import parse_bool
from proconsul.util.goquote import go_quote

RELAY_FACTOR_MAX = 5
WAIT_S_MAX = 600.0
_parse_keyring = partial(
    parse_fields, go_type="agent.keyringArgs", key="", token="", relayfactor=0, localonly=False
)
_DIGITS = re.compile(r"[+-]?[0-9]{1,18}")


async def list_keys(api: HttpApi, req: ApiRequest) -> Response:
    """Lists the gossip keys of all pools."""
    return api.json(req, [json_struct(pool) for pool in await _keyring(api, req, "list")])


async def install_key(api: HttpApi, req: ApiRequest) -> Response:
    """Installs a gossip key on all agents of the federation."""
    await _keyring(api, req, "install")
    return Response()


async def use_key(api: HttpApi, req: ApiRequest) -> Response:
    """Makes all agents encrypt with an installed key."""
    await _keyring(api, req, "use")
    return Response()


async def remove_key(api: HttpApi, req: ApiRequest) -> Response:
    """Removes a gossip key that is not in use."""
    await _keyring(api, req, "remove")
    return Response()


async def _keyring(api: HttpApi, req: ApiRequest, operation: str) -> list[KeyringResponse]:
    """Runs an operation on the keyrings, and returns the response of each pool. Raises `HttpError`."""
    key = ""
    token = ""
    factor = 0
    local_only = False
    if operation != "list":
        with decode_errors("Bad request: Request decode failed"):
            key, token, factor, local_only = await api.decode(_parse_keyring, req.request.body)
    if req.first("relay-factor"):
        factor = _relay_factor(req.first("relay-factor"))
    if raw := req.first("local-only"):
        given = parse_bool(raw)
        if given is None:
            raise refused(
                "Error parsing local-only: strconv.ParseBool: parsing "
                f"{go_quote(raw)}: invalid syntax"
            )
        local_only = given
        if local_only and operation != "list":
            raise refused("Invalid use of local-only: local-only can only be set for list requests")
    request = KeyringRequest(
        operation=operation,
        key=key,
        token=api.token(req) or token,
        relay_factor=factor & 0xFF,
        local_only=local_only and operation == "list",
    )
    out = await api.agent.rpc(methods.INTERNAL_KEYRING_OPERATION, request)
    rows = out.responses or []
    _require_success(rows)
    return rows


def _relay_factor(raw: str) -> int:
    if not _DIGITS.fullmatch(raw):
        raise refused(
            f"Error parsing relay factor: strconv.Atoi: parsing {go_quote(raw)}: invalid syntax"
        )
    if not 0 <= int(raw) <= RELAY_FACTOR_MAX:
        raise refused(
            f"Invalid relay-factor: Relay factor must be in range: [0, {RELAY_FACTOR_MAX}]"
        )
    return int(raw)


def _require_success(rows: list[KeyringResponse]) -> None:
    """Raises `HttpError` with the errors of all pools, in the format of hashicorp/go-multierror."""
    lines: list[str] = []
    for row in rows:
        if row.error:
            pool = "WAN" if row.wan else f"{row.datacenter} (LAN)"
            lines.append(f"{pool} error: {row.error}")
            lines += [
                f"{node}: {message}" for node, message in sorted((row.messages or {}).items())
            ]
    if lines:
        raise HttpError(500, multierror(lines))


async def event_fire(api: HttpApi, req: ApiRequest) -> Response:
    """Gossips an event to the agents of a datacenter."""
    event = FiredEvent(
        id=str(uuid.uuid4()),
        name=req.required_rest("Missing name"),
        node_filter=req.first("node"),
        service_filter=req.first("service"),
        tag_filter=req.first("tag"),
        raw_payload=raw_bytes(req.request.body or None),
        version=VERSION_MAX,
    )
    check_event(event)
    request = EventFireRequest(
        name=event.name,
        payload=raw_bytes(encode_event(event)),
        allow_stale=True,
        **api.write_options(req),
    )
    try:
        await api.agent.rpc(methods.INTERNAL_EVENT_FIRE, request)
    except AclNotFoundError as error:
        raise HttpError(500, str(error)) from None  # Consul does not answer 403 here
    return api.json(req, _event(ReceivedEvent(event, 0)))


async def event_list(api: HttpApi, req: ApiRequest) -> Response:
    """Lists the recent events that this agent received."""
    wait_ns, seen = wait_options(req)
    wait_s = min(wait_ns / 1e9 or WAIT_S_MAX, WAIT_S_MAX)
    name = req.first("name")
    events = api.agent.events
    deadline = asyncio.get_running_loop().time() + wait_s
    while True:
        # The token may have lost its permissions during the wait.
        authorizer = await api.agent.access.authorizer(api.token(req))
        changed = events.changed()
        named = [row for row in events.recent() if not name or row.event.name == name]
        found = [row for row in named if authorizer.event_read(row.event.name)]
        index = (found[-1].event.index or 1) if found else 1
        left_s = deadline - asyncio.get_running_loop().time()
        if not seen or index != seen or not await wait_for_event(changed, left_s):
            break
    head = filtered_head(len(found) < len(named) and authorizer.reports_filtering(api.token(req)))
    return api.json(req, Rows(found, _event), b"X-Consul-Index: %d\r\n" % index + head)


def _event(received: ReceivedEvent) -> dict[str, Any]:
    event = received.event
    payload = event.payload
    return {
        "ID": event.id,
        "Name": event.name,
        "Payload": base64.b64encode(payload).decode() if payload else None,
        "NodeFilter": event.node_filter,
        "ServiceFilter": event.service_filter,
        "TagFilter": event.tag_filter,
        "Version": event.version,
        "LTime": received.ltime,
    }
