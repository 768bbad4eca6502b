"""Shows the templated policies. They are built in, so the agent answers by itself."""

from functools import partial

from proconsul.domain.acl import types as t
from proconsul.domain.acl.templates import TEMPLATES, find_template, render_template
from proconsul.domain.api.json_decode import decode_json
from proconsul.domain.codec.json_view import json_struct
from proconsul.domain.errors import DomainError
from proconsul.interfaces.http.acl.endpoints import decoded
from proconsul.interfaces.http.api import HttpApi
from proconsul.interfaces.http.errors import refusing
from proconsul.interfaces.http.query import ApiRequest
from proconsul.net.http import Response


async def templates(api: HttpApi, req: ApiRequest) -> Response:
    """Returns the built-in templates for policies, by name."""
    await _require_acl_read(api, req)
    return api.json(req, {name: _view(name) for name in TEMPLATES})


async def template(api: HttpApi, req: ApiRequest) -> Response:
    """Returns one template."""
    await _require_acl_read(api, req)
    with refusing(DomainError):
        return api.json(req, _view(req.rest))


async def preview(api: HttpApi, req: ApiRequest) -> Response:
    """Returns the policy that a template gives for a name."""
    await _require_acl_read(api, req)
    read = partial(decode_json, type_=t.ACLTemplateVariables)
    variables = await decoded(api, read, req, "Variables") if req.request.body else None
    with refusing(DomainError):
        policy = render_template(t.ACLTemplatedPolicy(req.rest, variables))
    return api.json(req, json_struct(policy.hashed()))


async def _require_acl_read(api: HttpApi, req: ApiRequest) -> None:
    (await api.agent.access.authorizer(api.token(req))).require("acl:read")


def _view(name: str) -> dict[str, str]:
    found = find_template(name)
    return {
        "TemplateName": name,
        "Schema": found.schema,
        "Template": found.rules,
        "Description": found.description,
    }
