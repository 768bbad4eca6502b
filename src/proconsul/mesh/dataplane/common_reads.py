"""Lets the proxies of a server share their queries, although each pod has its own token (ADR 44).

A service identity may read all nodes and services, so most results are the same for all pods. The server
reads them once, with exactly those permissions. A proxy uses such a result only while its token has them,
which is checked at each use. With any other token it sends its own queries, which the endpoints filter.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from proconsul.acl.resolver import TokenResolver
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.acl.rules import DENY, READ, PolicyRules, Resource, Rule
from proconsul.mesh.proxycfg import fetch
from proconsul.mesh.proxycfg.mesh_instances import mesh_instances
from proconsul.mesh.proxycfg.queries import CommonReads, QueryKey
from proconsul.util.errors import ProconsulError

_CATALOG_RULES = PolicyRules(
    prefix={Resource.NODE: (Rule("", READ),), Resource.SERVICE: (Rule("", READ, DENY),)}
)
_OF_THIS_DATACENTER = frozenset({
    fetch.chain, fetch.destinations, fetch.linked_services, fetch.mesh, fetch.protocol,
    fetch.remote_datacenters, fetch.resolvers, fetch.servers, fetch.trust, fetch.with_detours, mesh_instances,
})  # fmt: skip
"""Any server answers these queries, and further permissions do not change their results."""
_DATACENTER_ARGUMENT: dict[object, int] = {fetch.instances: 1, fetch.mesh_gateways: 0}
"""The same holds for these, unless they go to another datacenter, where a token has other permissions."""


def common_reads(
    datacenter: str, tokens: TokenResolver, read_as: Callable[..., Any]
) -> CommonReads:
    """`read_as(authorizer, method, request)` reads the state of the server that `tokens` belongs to."""

    def covers(key: QueryKey) -> bool:
        place = _DATACENTER_ARGUMENT.get(key.fetch)
        is_local = place is not None and key.arguments[place] == datacenter
        if not (is_local or key.fetch in _OF_THIS_DATACENTER):
            return False
        try:
            authorizer = tokens.known(key.token or "")
        except ProconsulError:
            return False
        return authorizer is not None and authorizer.reads_whole_catalog()

    return CommonReads(partial(read_as, Authorizer(_CATALOG_RULES, default_allow=False)), covers)
