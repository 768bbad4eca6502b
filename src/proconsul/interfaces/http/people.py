"""`/v1/operator/people`: lists, adds and removes people (docs/design/certificates.md)."""

from copy import replace

import msgspec

from proconsul.domain.acl.people import NAME, NAME_RULE, folded
from proconsul.domain.acl.ssh_access import SshChange, SshChangeRequest
from proconsul.domain.codec.json_view import json_struct
from proconsul.domain.errors import UnknownMethodError
from proconsul.domain.mesh.ca.people import AddPersonRequest, IdentityRequest, RemovePersonRequest
from proconsul.domain.options import DCSpecificRequest
from proconsul.interfaces.http.api import HttpApi
from proconsul.interfaces.http.errors import HttpError, bad_request, decode_errors
from proconsul.interfaces.http.options import is_set, query_options
from proconsul.interfaces.http.query import ApiRequest
from proconsul.net.http import Response
from proconsul.rpc import methods
from proconsul.util.goduration import parse_duration_ns

DEFAULT_TTL = "2160h"
_TOO_OLD_FOR_SSH = (
    "SSH entrances need this release in all full members: first upgrade their servers"
)


async def list_all(api: HttpApi, req: ApiRequest) -> Response:
    """Lists the people."""
    found = await api.agent.rpc(methods.PEOPLE_LIST, DCSpecificRequest(token=api.token(req)))
    return api.json(req, msgspec.to_builtins(found))


async def add(api: HttpApi, req: ApiRequest) -> Response:
    """Gives a person a token."""
    name = folded(req.first("name"))
    is_dry_run = is_set(req, "dry-run")
    if not (NAME.fullmatch(name) or (is_dry_run and not name)):
        raise bad_request(f"Name the person in ?name, with {NAME_RULE}")
    try:
        ttl_ns = parse_duration_ns(req.first("ttl") or DEFAULT_TTL)
    except ValueError:
        ttl_ns = 0
    if ttl_ns <= 0:
        raise bad_request("?ttl must be a positive duration, such as 8h")
    request = AddPersonRequest(
        token=api.token(req),
        name=name,
        roles=tuple(dict.fromkeys(req.params.get("role", ()))),
        ttl_ns=ttl_ns,
        as_service=is_set(req, "as-service"),
        dry_run=is_dry_run,
    )
    try:
        added = await api.agent.rpc(methods.PEOPLE_ADD, request)
    except UnknownMethodError:
        raise HttpError(
            501, "a server is too old to add people: upgrade this site's and the primary's"
        ) from None
    return api.json(req, json_struct(added))


async def set_ssh_access(api: HttpApi, req: ApiRequest) -> Response:
    """Stores the SSH keys of a person, or changes the settings that go with them."""
    with decode_errors("Request decode failed", msgspec.DecodeError, UnicodeDecodeError):
        change = msgspec.json.decode(req.request.body, type=SshChange)
    request = SshChangeRequest(
        token=api.token(req),
        change=replace(change, name=folded(change.name)),
        dry_run=is_set(req, "dry-run"),
    )
    try:
        report = await api.agent.rpc(methods.PEOPLE_SET_SSH_ACCESS, request)
    except UnknownMethodError:
        raise HttpError(501, _TOO_OLD_FOR_SSH) from None
    return api.json(req, msgspec.to_builtins(report))


async def roster(api: HttpApi, req: ApiRequest) -> Response:
    """Tells an SSH entrance who may come in."""
    request = DCSpecificRequest(**query_options(req, api.config))
    try:
        found = await api.agent.rpc(methods.ENTRANCE_PEOPLE, request)
    except UnknownMethodError:
        raise HttpError(501, _TOO_OLD_FOR_SSH) from None
    api.agent.connect.entrance_token = request.token
    document = {"Datacenter": found.datacenter, "People": msgspec.to_builtins(found.people)}
    return api.json(req, document, api.meta(found))


async def remove(api: HttpApi, req: ApiRequest) -> Response:
    """Removes a person."""
    name = req.first("name").lower()
    if not NAME.fullmatch(name):
        raise bad_request("Name the person in ?name, as `proconsul people list` shows it")
    request = RemovePersonRequest(
        token=api.token(req),
        name=name,
        keep_connections=is_set(req, "keep-connections"),
        dry_run=is_set(req, "dry-run"),
    )
    return api.json(req, msgspec.to_builtins(await api.agent.rpc(methods.PEOPLE_REMOVE, request)))


async def restrict(api: HttpApi, req: ApiRequest) -> Response:
    """Lets only intentions that name an identity admit it."""
    request = IdentityRequest(
        token=api.token(req),
        identities=tuple(dict.fromkeys(req.params.get("identity", ()))),
        only_new=is_set(req, "only-new"),
        undo=is_set(req, "undo"),
    )
    if not request.identities:
        raise bad_request("Name an identity in ?identity")
    if request.only_new and request.undo:
        raise bad_request("?only-new and ?undo exclude each other")
    try:
        report = await api.agent.rpc(methods.PEOPLE_RESTRICT, request)
    except UnknownMethodError:
        raise HttpError(
            501, "a server is too old to restrict identities: upgrade this site's and the primary's"
        ) from None
    return api.json(req, msgspec.to_builtins(report))
