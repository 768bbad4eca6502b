"""Who may write the entries of API gateways, who gets a private key, and what Consul gets."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any
from unittest import mock

import pytest

from proconsul.app.server import Server
from proconsul.domain.acl.templates import TEMPLATES
from proconsul.domain.acl.viewer import viewer_rules
from proconsul.domain.base import encode
from proconsul.domain.branch_config.entries import entry_for
from proconsul.domain.enrolment.machines import POLICY_RULES, REPLICATION
from proconsul.domain.errors import PermissionDeniedError
from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.domain.mesh.config_entries.opaque import opaque
from proconsul.mesh.config_entries import reads
from proconsul.mesh.config_entries.intentions import commit_entry
from proconsul.rpc import methods
from proconsul.server.streaming.publisher import EventPublisher
from proconsul.server.streaming.topics import Subject, Topic
from proconsul.util.errors import ProconsulError
from proconsul.util.steps import run_to_completion
from tests.support.edge_samples import GATEWAY, HTTP_ROUTE, JWT, TCP_ROUTE, inline_certificate
from tests.support.promotion_support import MASTER
from tests.support.single_server import call, error_of, leading_server, new_token
from tests.support.waiting import until

KIND = c.INLINE_CERTIFICATE
CERTIFICATE = inline_certificate()
SECRET = CERTIFICATE["PrivateKey"].splitlines()[2].encode()
FILES = {"Kind": "file-system-certificate", "Name": "a", "Certificate": "/a", "PrivateKey": "/b"}
PROVIDER = {
    "Kind": "jwt-provider",
    "Name": "login",
    "JSONWebKeySet": {"Remote": {"URI": "http://a/"}},
}
JWT_ROUTE = HTTP_ROUTE | {"Rules": [{"Filters": {"JWT": JWT}}]}
gateway_rules = TEMPLATES["builtin/api-gateway"].render


@pytest.fixture
async def server() -> AsyncIterator[Server]:
    async with leading_server() as leader:
        yield leader


def gateway(**listener: Any) -> dict[str, Any]:
    return GATEWAY | {"Listeners": [{"Name": "a", "Port": 80, "Protocol": "http", **listener}]}


async def write(
    server: Server, body: dict[str, Any], token: str = MASTER, op: str = c.UPSERT
) -> None:
    method: Any = methods.CONFIG_ENTRY_DELETE if op == c.DELETE else methods.CONFIG_ENTRY_APPLY
    await server.call(method, ConfigEntryRequest(op, "dc1", from_map(body), token))


async def reads_with_key(server: Server, token: str) -> set[str]:
    """Returns the ways of reading on which the token gets the key."""
    responses = {
        "List": await call(server, "ConfigEntry.List", kind=KIND, token=token),
        "ListAll": await call(server, "ConfigEntry.ListAll", kinds=[KIND], token=token),
    }
    if not await error_of(server, "ConfigEntry.Get", kind=KIND, name="SHOP", token=token):
        responses["Get"] = await call(
            server, "ConfigEntry.Get", kind=KIND, name="SHOP", token=token
        )
    subscription = await EventPublisher(server.store, server.acl, lambda: True).subscribe(
        Subject(Topic.CONFIG_ENTRIES, "", KIND), token
    )
    responses["Subscribe"] = (await subscription.next()).upserts
    subscription.close()
    return {name for name, response in responses.items() if SECRET in encode(response)}


@pytest.mark.parametrize(
    "of_consul",
    [{}, {"Later": 1, "Certificate": CERTIFICATE["PrivateKey"] + CERTIFICATE["Certificate"]}],
)
async def test_a_key_is_only_for_its_gateways_the_operator_and_replication(
    server: Server, of_consul: dict[str, Any]
) -> None:
    stored = opaque(KIND, encode(CERTIFICATE | of_consul), [])
    await commit_entry(server.context, ConfigEntryRequest(c.UPSERT, "dc1", stored))
    await write(server, GATEWAY)
    await write(server, gateway() | {"Name": "other"})
    everything = {"Get", "List", "ListAll", "Subscribe"}
    for rules, expected in {
        'mesh = "write"': everything,
        POLICY_RULES[REPLICATION]: everything,
        gateway_rules("edge"): everything - {"ListAll"},
        gateway_rules("other"): set(),
        TEMPLATES["builtin/service"].render("edge"): set(),
        'operator = "read"\nacl = "read"\nkeyring = "read"': set(),
        viewer_rules(): set(),
    }.items():
        assert await reads_with_key(server, await new_token(server, rules)) == expected, rules


async def test_waiting_readers_gain_and_lose_the_key_with_the_reference(server: Server) -> None:
    await write(server, CERTIFICATE)
    token = await new_token(server, gateway_rules("edge"))
    query = {"kind": KIND, "name": "shop", "token": token}
    response = await call(server, "ConfigEntry.Get", **query)
    assert response.entry.certificate == CERTIFICATE["Certificate"]
    subscription = await EventPublisher(server.store, server.acl, lambda: True).subscribe(
        Subject(Topic.CONFIG_ENTRIES, "shop", KIND), token
    )
    assert not (await subscription.next()).upserts
    for body, has_key in ((GATEWAY, True), (gateway(), False)):
        blocked = call(server, "ConfigEntry.Get", min_query_index=response.index, **query)
        async with asyncio.timeout(30):
            response, event, _ = await asyncio.gather(
                blocked, subscription.next(), write(server, body)
            )
        assert bool(response.entry.private_key) == bool(event.upserts) == has_key
    subscription.close()


async def test_a_gateway_gets_its_key_in_any_spelling_and_other_writes_do_not_wake_it(
    server: Server,
) -> None:
    await write(server, CERTIFICATE | {"Name": "Shop"})
    await write(server, GATEWAY)
    await until(lambda: server.store.config_entries.find(c.BOUND_API_GATEWAY, "edge"))
    query = {"kind": KIND, "name": "shop", "token": await new_token(server, gateway_rules("edge"))}
    first = await call(server, "ConfigEntry.Get", **query)
    assert first.entry.private_key
    with mock.patch.object(reads, "with_gateways", wraps=reads.with_gateways) as scans:
        blocked = call(server, "ConfigEntry.Get", min_query_index=first.index, **query)
        waiting = asyncio.ensure_future(blocked)
        await until(lambda: scans.called)
        for name in "abc":
            await write(server, {"Kind": c.SERVICE_DEFAULTS, "Name": name})
        assert scans.call_count == 1
    await write(server, renewed := inline_certificate())
    assert (await waiting).entry.private_key == renewed["PrivateKey"]


def test_neither_a_branch_nor_a_log_gets_a_key() -> None:
    shared = from_map(CERTIFICATE | {"Meta": {"branches": "*"}})
    assert entry_for(shared, "shop7") is None
    assert SECRET.decode() not in repr(shared)


async def test_writes_need_mesh_write_and_nobody_writes_a_binding_or_a_status(
    server: Server,
) -> None:
    token = await new_token(server, 'mesh = "read"\nservice_prefix "" { policy = "write" }')
    for op in (c.UPSERT, c.DELETE):
        for body in (GATEWAY, HTTP_ROUTE, TCP_ROUTE, CERTIFICATE, FILES, gateway(Port=0)):
            with pytest.raises(PermissionDeniedError, match="mesh:write"):
                await write(server, body, token, op)
        with pytest.raises(PermissionDeniedError, match="controller"):
            await write(server, {"Kind": c.BOUND_API_GATEWAY, "Name": "edge"}, op=op)
    forged = TCP_ROUTE | {"Status": {"Conditions": [{"Type": "Forged"}]}}
    await write(server, forged, op=c.UPSERT_WITH_STATUS_CAS)
    assert b"Forged" not in encode(server.store.config_entries.all().value)


async def test_a_jwt_provider_must_exist_while_it_is_in_use(server: Server) -> None:
    for body in (JWT_ROUTE, gateway(Default={"JWT": JWT})):
        with pytest.raises(ProconsulError, match="does not exist"):
            await write(server, body)
        await write(server, PROVIDER)
        await write(server, body)
        with pytest.raises(ProconsulError, match=f"from the {body['Kind']}"):
            await write(server, PROVIDER, op=c.DELETE)
        await write(server, body, op=c.DELETE)
        await write(server, PROVIDER, op=c.DELETE)


async def test_consul_gets_no_listener_that_it_would_serve_unprotected(server: Server) -> None:
    async def has_listeners(*kinds: str) -> bool:
        listed = await call(
            server, "ConfigEntry.ListAll", kinds=[c.API_GATEWAY, *kinds], token=MASTER
        )
        return bool(listed.from_wire(listed.to_wire()).entries[0].listeners)

    await write(server, PROVIDER)
    for body, is_open in (
        (gateway(Override={"JWT": JWT}), False),
        (gateway(TLS={"Certificates": [{"Kind": FILES["Kind"], "Name": "a"}]}), False),
        (GATEWAY, True),
        (JWT_ROUTE, False),
        (HTTP_ROUTE, True),
    ):
        await write(server, body)
        streamed = run_to_completion(
            Subject(Topic.CONFIG_ENTRIES, "edge", c.API_GATEWAY).query(server.store)
        )
        assert bool(streamed.value["edge"].listeners) == is_open
        assert await has_listeners(*c.LOCAL_KINDS) == is_open
        assert await has_listeners(c.SERVICE_FAILOVER)


async def test_an_ingress_gateway_cannot_have_a_redirect(server: Server) -> None:
    policy = {"Kind": "gateway-policy", "RedirectToHTTPS": "always"}
    ingress = {"Kind": "ingress-gateway"}
    for name, first, second in (("a", policy, ingress), ("b", ingress, policy)):
        await write(server, first | {"Name": name})
        with pytest.raises(ProconsulError, match="cannot redirect"):
            await write(server, second | {"Name": name})
