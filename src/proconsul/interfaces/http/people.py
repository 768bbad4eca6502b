"""`/v1/operator/people`: the list of people, and their removal (docs/design/certificates.md)."""

import msgspec

from proconsul.domain.acl.people import NAME
from proconsul.domain.mesh.ca.people import RemovePersonRequest
from proconsul.domain.options import DCSpecificRequest
from proconsul.interfaces.http.api import HttpApi
from proconsul.interfaces.http.errors import bad_request
from proconsul.interfaces.http.options import is_set
from proconsul.interfaces.http.query import ApiRequest
from proconsul.net.http import Response
from proconsul.rpc import methods


async def list_all(api: HttpApi, req: ApiRequest) -> Response:
    """Lists the people."""
    found = await api.agent.rpc(methods.PEOPLE_LIST, DCSpecificRequest(token=api.token(req)))
    return api.json(req, msgspec.to_builtins(found))


async def remove(api: HttpApi, req: ApiRequest) -> Response:
    """Removes a person."""
    name = req.first("name").lower()
    if not NAME.fullmatch(name):
        raise bad_request("Name the person in ?name, as `proconsul people list` shows her")
    request = RemovePersonRequest(
        token=api.token(req),
        name=name,
        keep_connections=is_set(req, "keep-connections"),
        dry_run=is_set(req, "dry-run"),
    )
    return api.json(req, msgspec.to_builtins(await api.agent.rpc(methods.PEOPLE_REMOVE, request)))
