"""A condition of a later Consul never allows a call, wherever intentions are evaluated."""

import json
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from proconsul.client.models import Intention
from proconsul.domain.acl.authorizer import AllowAll
from proconsul.domain.base import decode, encode
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh import requests as m
from proconsul.domain.mesh.ca.spiffe import SpiffeServiceId
from proconsul.domain.mesh.config_entries.kinds import ServiceIntentionsConfigEntry, SourceIntention
from proconsul.domain.mesh.intentions import types as ixn
from proconsul.domain.mesh.intentions.entries import as_rows
from proconsul.mesh.builtin_proxy.inbound import InboundListener
from proconsul.mesh.connect import AgentConnect
from proconsul.rpc import methods
from proconsul.telemetry.metrics import Metrics
from tests.support.access import envoy_access
from tests.support.blocking import run_blocking
from tests.support.http_requests import get, make, send_request
from tests.support.server_support import identity
from tests.support.why_support import Datacenter, TwoDatacenters, to_api

JWT = {"Providers": [{"Name": "okta"}]}
WEB = {"SourceName": "web", "DestinationName": "api", "Action": "allow"}
CONDITIONS: list[dict[str, Any]] = [
    {"SourcePeer": "other"},
    {"SourcePartition": "other"},
    {"SourceSamenessGroup": "all"},
    {"JWT": JWT},
]
PERMISSIONS: list[dict[str, Any]] = [
    {"Action": "", "Permissions": [{"Action": "allow", **matcher}]}
    for matcher in (
        {"HTTP": {"PathPrefix": "/"}, "JWT": JWT},
        {"GRPC": {"Method": "Get"}},
        {"HTTP": {"PathSuffix": "/a"}},
        {"HTTP": {"Header": [{"Name": "a", "Range": 1}]}},
    )
]


def _row(**fields: Any) -> ixn.Intention:
    return ixn.completed(decode(encode(WEB | fields), ixn.Intention))


def _authorize(rows: list[ixn.Intention], namespace: str = "default") -> bool:
    cache: Any = SimpleNamespace(
        get=AsyncMock(return_value=(ixn.IndexedIntentionMatches(matches=[rows]), None))
    )
    connect = AgentConnect(identity("n"), cache, Mock(), AsyncMock(return_value=AllowAll()), Mock())
    return run_blocking(
        connect.authorize("api", f"spiffe://a.consul/ns/{namespace}/dc/dc1/svc/web", "")
    )[0]


def _decisions(*rows: ixn.Intention) -> dict[str, bool]:
    """Returns whether web may call api if the servers send these intentions, by who evaluates them."""
    matches = ixn.IndexedIntentionMatches(matches=[list(rows)])
    access = envoy_access(rows, default_allows=False)
    grant = access.sources.get("web", access.others)
    mesh = TwoDatacenters()
    mesh.dc1.configure("service-defaults", "api", Protocol="http")
    mesh.dc1.sidecar("web", to_api())
    mesh.dc1.sidecar("api")
    api, agent = make()
    agent.responses[methods.INTENTION_MATCH] = mesh.dc1.fixed[methods.INTENTION_MATCH] = matches
    agent.responses[methods.INTENTION_CHECK] = ixn.IntentionQueryCheckResponse(True)
    proxy = InboundListener("api", Mock(), Mock(), Metrics())
    served = json.loads(get(api, "/v1/connect/intentions/match?by=destination&name=api").body)
    run_blocking(proxy.take_intentions({"api": list(map(Intention.from_raw, served["api"]))}))
    return {
        "envoy": grant
        if isinstance(grant, bool)
        else any(rule.action == "allow" for rule in grant),
        "authorize": _authorize(list(rows)),
        "check": b"true"
        in get(api, "/v1/connect/intentions/check?source=web&destination=api").body,
        "why": mesh.outcome() != "fails at intention: denied",
        "built-in proxy": proxy._allows(SpiffeServiceId("t.consul", "default", "dc1", "web")),
    }


@pytest.mark.parametrize("condition", [*CONDITIONS, *PERMISSIONS, {"SourceType": "external"}])
def test_an_unsupported_condition_allows_nothing(condition: dict[str, Any]) -> None:
    decisions = _decisions(_row(**condition), _row(SourceName="*", Action="deny"))
    assert not any(decisions.values()), decisions


def test_the_source_in_a_peer_does_not_hide_the_local_one() -> None:
    local = _row(SourcePeer="", SourcePartition="default", JWT=None)
    decisions = _decisions(
        _row(SourcePeer="other", Action="deny"), local, _row(SourceName="*", Action="deny")
    )
    assert all(decisions.values()), decisions


def test_another_namespace_does_not_pass_a_denial() -> None:
    assert not _authorize([_row(Action="deny")], "other")


@pytest.mark.parametrize("condition", CONDITIONS)
async def test_such_an_intention_cannot_be_written(condition: dict[str, Any]) -> None:
    with pytest.raises(ixn.InvalidIntentionError, match="not supported"):
        Datacenter("dc1").handle(
            methods.INTENTION_APPLY, ixn.IntentionRequest(op="create", intention=_row(**condition))
        )
    assert (
        await send_request(make()[0], "POST", "/v1/connect/intentions", json.dumps(WEB | condition))
    ).status == 400


@pytest.mark.parametrize("condition", CONDITIONS)
async def test_a_replicated_row_keeps_its_condition(condition: dict[str, Any]) -> None:
    server = Datacenter("dc1")
    server.intend("*", "api", "deny")
    row = _row(ID="11111111-1111-1111-1111-111111111111", **condition)
    await server.apply(MessageType.INTENTION, ixn.IntentionRequest(op="update", intention=row))
    check = m.IntentionQueryCheck("default", "web", "default", "api", "consul")
    assert not server.handle(methods.INTENTION_CHECK, m.IntentionQueryRequest(check=check)).allowed


def test_entries_become_rows_that_allow_no_more() -> None:
    sources = [SourceIntention("web", "allow"), SourceIntention("db", "allow", peer="other")]
    entry = ServiceIntentionsConfigEntry(name="api", sources=sources, jwt=_row(JWT=JWT).jwt or None)
    assert [(row.source_name, row.action) for row in as_rows([], [entry])] == [("web", "deny")]
