"""The queries of proxies for kinds of config entries that Consul's servers may not know.

Such servers have no entries of the kind. Once a result has come, one server's ignorance does not
remove it, because the entry may restrict access.
"""

import asyncio
from typing import Any

from proconsul.domain.errors import UnknownKindError
from proconsul.domain.mesh.config_entries.entry import ConfigEntry
from proconsul.domain.mesh.config_entries.gateway_policy import (
    GATEWAY_POLICY,
    GatewayPolicyConfigEntry,
)
from proconsul.domain.mesh.requests import entry_query
from proconsul.mesh.proxycfg.fetch import UNKNOWN_KIND_S
from proconsul.mesh.proxycfg.queries import ProxyQuery
from proconsul.rpc import methods


async def entry(query: ProxyQuery, kind: str, name: str) -> ConfigEntry:
    """Returns an entry, or an empty one of the base class if it does not exist."""
    request = entry_query(kind, name)
    try:
        found = (await query.next(methods.CONFIG_ENTRY_GET, request)).entry
    except UnknownKindError:
        found = await _previous_result(query)
    return found or ConfigEntry()


async def entries_by_name(query: ProxyQuery, kind: str) -> dict[str, Any]:
    """Returns the entries of a kind that the token may read. They have that kind's class."""
    try:
        response = await query.next(methods.CONFIG_ENTRY_LIST, entry_query(kind))
    except UnknownKindError:
        return await _previous_result(query) or {}
    return {row.name: row for row in response.entries if kind == row.KIND}


async def gateway_policy(query: ProxyQuery, gateway: str) -> GatewayPolicyConfigEntry:
    """Returns the policy of an API or ingress gateway, or an empty one."""
    found = await entry(query, GATEWAY_POLICY, gateway)
    return found if isinstance(found, GatewayPolicyConfigEntry) else GatewayPolicyConfigEntry()


async def _previous_result(query: ProxyQuery) -> Any:
    await asyncio.sleep(0 if query.value is None else UNKNOWN_KIND_S)
    return query.value
