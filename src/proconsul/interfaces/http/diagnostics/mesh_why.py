"""`/v1/internal/mesh/why`, which Consul does not have."""

from collections.abc import Callable
from datetime import UTC, datetime

from proconsul.interfaces.http.api import HttpApi
from proconsul.interfaces.http.errors import refused
from proconsul.interfaces.http.query import ApiRequest
from proconsul.net.http import Response
from proconsul.runtime.workers import load
from proconsul.util.gocase import go_lower
lazy from proconsul.diagnostics.calls.collector import explain
lazy from proconsul.diagnostics.calls.facts import Dial, Facts, MeshCall
lazy from proconsul.diagnostics.calls.names import split_name

NAME_CHARS_MAX = 256
"""The report repeats the names in every path."""


async def why(api: HttpApi, req: ApiRequest) -> Response:
    """Explains how a call travels, or why it fails."""
    await load("proconsul.diagnostics.calls.collector")
    datacenter = api.datacenter(req)
    places = req.first("upstream-dc"), req.first("peer"), req.first("source-peer")
    call = MeshCall(req.first("source"), req.first("destination"), datacenter, *places)
    if sum(map(bool, places)) > 1:
        raise refused("give only one of ?upstream-dc=, ?peer= and ?source-peer=")
    if req.has("dial"):
        call = call._replace(dial=Dial.GIVEN)
    if not call.source or not call.destination:
        raise refused("name two services with ?source= and ?destination=")
    if max(len(str(part)) for part in call) > NAME_CHARS_MAX:
        raise refused(f"a name has more than {NAME_CHARS_MAX} characters")
    token = api.token(req)
    facts = await facts_of(api, token, call)
    return api.json(req, await explain(facts(call), token, api.agent.rpc))


async def facts_of(api: HttpApi, token: str, call: MeshCall) -> Callable[[MeshCall], Facts]:
    """Returns a function that makes the first facts about a call: permissions, default policy and time.

    They include the permissions of this agent's sidecars at our end of `call`.
    """
    ours = call.destination if call.source_peer or split_name(call.source).peer else call.source
    names = {go_lower(ours), go_lower(split_name(ours).service)} - {""}
    await api.agent.require_verifiable(token)
    authorizer = await api.agent.access.authorizer(token)
    default_allows = api.agent.core.acl.settings.allows_calls_by_default
    agent = api.agent
    sidecars = {
        key: await agent.access.try_authorizer(
            agent.local.service_token(key) or agent.tokens.default
        )
        for key, row in agent.local.services().items()
        if go_lower(row.proxy.destination_service_name) in names
    }
    home = api.config.datacenter
    node = api.agent.settings.identity.node_name
    return lambda asked: Facts(
        asked, authorizer, default_allows, datetime.now(UTC), home, node, sidecars
    )
