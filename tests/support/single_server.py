"""One real server with ACLs in default deny, for tests that go through the whole table of RPC methods."""

import uuid
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from copy import replace
from typing import Any

from proconsul.app.server import Server
from proconsul.domain.acl.types import ACLLink, ACLPolicy, ACLToken
from proconsul.domain.catalog.coordinate import Coordinate
from proconsul.domain.kv.session import Session
from proconsul.domain.kv.types import DirEntry
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.intentions.types import Intention
from proconsul.domain.mesh.requests import (
    IntentionMatchEntry,
    IntentionQueryCheck,
    IntentionQueryMatch,
)
from proconsul.domain.queries.types import PreparedQuery
from proconsul.rpc.methods import METHODS
from proconsul.settings.acl import AclTokens
from proconsul.telemetry.metrics import Metrics
from proconsul.util.errors import ProconsulError
from tests.property.wake_queries import FIELDS
from tests.support.promotion_support import ACL, MASTER
from tests.support.server_support import running, server_config
from tests.support.waiting import until

PRIMARY_ACL = replace(ACL, tokens=AclTokens(master=MASTER))
_DEFAULTS = from_map({"Kind": "service-defaults", "Name": "web"})
EXAMPLES: dict[str, dict[str, Any]] = {
    **{method.name: fields[0] for method, fields in FIELDS.items()},
    "Catalog.Register": {"node": "n1", "address": "10.0.0.1"},
    "Catalog.Deregister": {"node": "n1"},
    "Coordinate.Update": {"node": "n1", "coord": Coordinate([0.0] * 8, 0.1, 0.0, 0.0)},
    "KVS.Apply": {"op": "set", "dir_ent": DirEntry.of("a")},
    "PreparedQuery.Apply": {"op": "create", "query": PreparedQuery(name="web")},
    "Session.Apply": {"op": "create", "session": Session(node="s1")},
    "ConfigEntry.Apply": {"op": "upsert", "entry": _DEFAULTS},
    "ConfigEntry.Delete": {"op": "delete", "entry": _DEFAULTS},
    "Federation.Promote": {"target": "dc1"},
    "Intention.Apply": {
        "op": "create",
        "intention": Intention(source_name="db", destination_name="web", action="deny"),
    },
    "Intention.Check": {"check": IntentionQueryCheck("default", "db", "default", "web", "consul")},
    "Internal.GatewayIntentions": {
        "match": IntentionQueryMatch("destination", [IntentionMatchEntry("default", "web")])
    },
}
"""Fields that take a request past the validation of its endpoint."""


@asynccontextmanager
async def leading_server(**settings: Any) -> AsyncIterator[Server]:
    """Yields the established leader of the primary `dc1`. By default, it does not retry a failed call."""
    defaults = {
        "acl": PRIMARY_ACL,
        "connect_enabled": True,
        "rpc_hold_timeout_s": 0,
    }
    server = Server(server_config("s1", **defaults | settings), Metrics())
    async with running(server):
        await until(lambda: server.ready_for_consistent_reads)
        yield server


async def call(server: Server, name: str, /, **fields: Any) -> Any:
    """Calls a method with its example request and a management token, unless `fields` override them."""
    method = METHODS[name]
    common = {"datacenter": "dc1", "token": MASTER}
    common = {key: value for key, value in common.items() if hasattr(method.request, key)}
    return await server.call(method, method.request(**common | EXAMPLES.get(name, {}) | fields))


async def error_of(server: Server, name: str, /, **fields: Any) -> str:
    """Returns the error message of a call, or "" if it succeeds."""
    try:
        await call(server, name, **fields)
    except ProconsulError as error:
        return str(error)
    return ""


async def new_token(server: Server, rules: str) -> str:
    """Returns the secret of a new token with these rules."""
    policy = await call(
        server, "ACL.PolicySet", policy=ACLPolicy(name=uuid.uuid4().hex, rules=rules)
    )
    token = await call(server, "ACL.TokenSet", acl_token=ACLToken(policies=[ACLLink(policy.id)]))
    return token.secret_id
