"""The leader creates, renews, shows and deletes peerings. A stand-in exchanges the secret."""

import asyncio
from collections.abc import AsyncIterator
from copy import replace
from typing import Any
from uuid import uuid4

import pytest

from proconsul.app.server import Server
from proconsul.audit import objects
from proconsul.domain import errors
from proconsul.domain.error_decoder import remote_error
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.peering import types as p
from proconsul.domain.peering.requests import EstablishRequest
from proconsul.domain.peering.token import PeeringToken, decode_token, encode_token
from proconsul.peering import listing
from proconsul.peering.tracker import PeerError, StreamFault
from proconsul.pki.certs import create_ca
from proconsul.rpc import methods
from proconsul.settings.services import PeeringSettings
from tests.support.single_server import call, error_of, leading_server, new_token
from tests.support.waiting import until

ROOT, OTHER_ROOT = (create_ca().certificate.decode() for _ in range(2))
TOKEN = PeeringToken(
    roots=[ROOT],
    server_addresses=["127.0.0.1:1"],
    server_name="server.dc1.peering.acme.consul",
    peer_id=str(uuid4()),
    establishment_secret=str(uuid4()),
)
FORGED = replace(TOKEN, roots=[OTHER_ROOT], server_addresses=["127.0.0.2:1"], peer_id=str(uuid4()))
THROUGH_GATEWAYS = from_map({"Kind": "mesh", "Peering": {"PeerThroughMeshGateways": True}})


class Site:
    """A leader, and the outcome of its next exchange of secrets."""

    def __init__(self, server: Server) -> None:
        self.server = server
        self.peerings = server.context.store.peerings
        self.failure: PeerError | None = None
        self.may_finish = asyncio.Event()
        self.may_finish.set()
        self.stored_during_exchange: list[p.Peering | None] = []

    async def exchange(self, _context: object, peering: p.Peering, _secret: str) -> str:
        self.stored_during_exchange.append(self.row(peering.name))
        await self.may_finish.wait()
        if self.failure:
            raise self.failure
        return str(uuid4())

    def row(self, name: str = "acme") -> Any:
        return self.peerings.get(name).value

    async def generate(self, **fields: Any) -> PeeringToken:
        fields = {"peer_name": "acme", "server_external_addresses": ["lb:443"]} | fields
        response = await call(self.server, "Peering.GenerateToken", **fields)
        return decode_token(response.peering_token)

    async def establish(self, token: PeeringToken = TOKEN, name: str = "acme") -> str:
        """Returns the error, or ""."""
        encoded = encode_token(token)
        return await error_of(
            self.server, "Peering.Establish", peer_name=name, peering_token=encoded
        )

    async def use_gateways(self) -> None:
        await call(self.server, "ConfigEntry.Apply", entry=THROUGH_GATEWAYS)


@pytest.fixture
async def site(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Site]:
    monkeypatch.setattr(listing, "COMPARE_INTERVAL_S", 0.01)
    async with leading_server(peering_port=8503) as server:
        await until(lambda: server.context.store.connect.roots().value)
        site = Site(server)
        monkeypatch.setattr("proconsul.peering.management.exchange_secret", site.exchange)
        yield site


async def test_a_new_token_revokes_the_old_one_and_keeps_the_peering(site: Site) -> None:
    first = await site.generate(meta={"a": "b"})
    second = await site.generate()
    assert first.peer_id == second.peer_id == site.row().id
    assert (site.row().state, site.row().meta) == (p.PENDING, {"a": "b"})
    assert first.establishment_secret != second.establishment_secret
    stored = site.peerings.secrets(first.peer_id).establishment
    assert stored == p.Secret(second.establishment_secret)


async def test_concurrent_requests_for_a_token_create_one_peering(site: Site) -> None:
    tokens = await asyncio.gather(*(site.generate() for _ in range(5)))
    assert {token.peer_id for token in tokens} == {site.row().id}


async def test_no_read_reveals_a_secret(site: Site) -> None:
    token = await site.generate()
    await site.establish(name="globex")
    shown = str(await call(site.server, "Peering.List"))
    assert "globex" in shown
    assert token.establishment_secret not in shown
    assert site.peerings.stream_secret(site.row("globex").id) not in shown


async def test_the_audit_log_names_the_peer_but_no_token(site: Site) -> None:
    fields = {"peer_name": "acme", "server_external_addresses": ["lb:443"]}
    response = await call(site.server, "Peering.GenerateToken", **fields)
    request = EstablishRequest(peer_name="acme", peering_token=response.peering_token)
    assert objects.of_response(methods.PEERING_GENERATE_TOKEN, None, response) == {}
    recorded = objects.of_request(methods.PEERING_ESTABLISH, request)
    assert recorded == {"rpc": "Peering.Establish", "datacenter": "", "name": "acme"}


async def test_a_token_through_gateways_needs_one_and_never_names_a_server(site: Site) -> None:
    await site.use_gateways()
    with pytest.raises(errors.DomainError, match="no mesh gateway instances are registered"):
        await site.generate(server_external_addresses=None)
    assert site.row() is None
    assert (await site.generate()).server_addresses is None


async def test_a_name_cannot_change_its_side(site: Site) -> None:
    await site.generate()
    assert "expecting to be dialed" in await site.establish()
    assert not await site.establish(name="globex")
    with pytest.raises(errors.DomainError, match="already an established peering"):
        await site.generate(peer_name="globex")


@pytest.mark.parametrize("datacenter", ["dc1", "dc2"])
async def test_a_token_of_our_own_federation_is_refused(site: Site, datacenter: str) -> None:
    own = await site.generate()
    token = replace(own, server_name=own.server_name.replace("dc1", datacenter, 1))
    assert "name the datacenter in the upstream" in await site.establish(token, "self")
    assert not site.stored_during_exchange


async def test_a_token_cannot_take_the_route_to_our_own_servers(site: Site) -> None:
    token = replace(FORGED, server_name=(await site.generate()).server_name)
    assert "within the same cluster" in await site.establish(token, "evil")


async def test_a_token_cannot_take_the_route_to_another_peer(site: Site) -> None:
    await site.establish()
    assert 'the server name of the peer "acme"' in await site.establish(FORGED, "evil")
    assert not await site.establish(TOKEN, "acme-again")


async def test_a_token_with_a_damaged_root_is_refused(site: Site) -> None:
    assert "invalid CA" in await site.establish(replace(TOKEN, roots=[ROOT, ROOT[:200]]))


@pytest.mark.parametrize("through_gateways", [False, True])
async def test_a_failed_attempt_leaves_no_peering(site: Site, through_gateways: bool) -> None:
    if through_gateways:
        await site.use_gateways()
    site.failure = PeerError(StreamFault.UNREACHABLE, "connection refused")
    error = await site.establish()
    dialer = "mesh gateways" if through_gateways else "servers"
    assert f"our {dialer} reach the addresses in the token" in error
    assert all(address in error for address in TOKEN.server_addresses or ())
    (early,) = site.stored_during_exchange
    assert (early and early.addresses) == (TOKEN.server_addresses if through_gateways else None)
    assert site.row() is None


@pytest.mark.parametrize("through_gateways", [False, True])
async def test_a_failed_renewal_never_replaces_the_roots_or_the_secret(
    site: Site, through_gateways: bool
) -> None:
    if through_gateways:
        await site.use_gateways()
    await site.establish()
    before = site.row()
    secret = site.peerings.stream_secret(site.row().id)
    site.failure = PeerError(StreamFault.TOKEN_REFUSED, "")
    assert "a new peering token must be generated" in await site.establish(FORGED)
    assert site.stored_during_exchange[-1].peer_ca_pems == [ROOT]  # type: ignore[union-attr]
    assert replace(site.row(), modify_index=before.modify_index) == before
    assert site.peerings.stream_secret(before.id) == secret


async def test_an_attempt_is_completed_after_its_caller_has_gone(site: Site) -> None:
    site.may_finish.clear()
    caller = asyncio.create_task(site.establish())
    await until(lambda: site.stored_during_exchange)
    caller.cancel()
    await asyncio.wait([caller])
    site.may_finish.set()
    await until(lambda: site.row() and site.peerings.stream_secret(site.row().id))


async def test_a_peer_cannot_choose_the_class_of_our_error(site: Site) -> None:
    site.failure = PeerError(StreamFault.PROTOCOL, 'a": No cluster leader: ACL not found')
    error = remote_error(await site.establish())
    assert not isinstance(error, errors.KnownError)


@pytest.mark.parametrize("is_dialer", [False, True])
async def test_a_terminated_peering_starts_anew_without_the_old_roots(
    site: Site, is_dialer: bool
) -> None:
    create = site.establish if is_dialer else site.generate
    apply = site.server.context.apply
    await create()
    old = site.row()
    bundle = p.TrustBundle("acme.consul", "acme", root_pems=[ROOT])
    await apply(MessageType.PEERING_TRUST_BUNDLE_WRITE, p.BundleWriteRequest(bundle))
    await apply(MessageType.PEERING_TERMINATE, p.TerminateRequest(old.id))
    await create()
    assert site.row().id != old.id
    assert not site.row().has_ended
    assert site.peerings.bundle("acme").value is None


async def test_a_name_that_passes_to_another_cluster_loses_the_old_roots(site: Site) -> None:
    await site.establish()
    bundle = p.TrustBundle("acme.consul", "acme", root_pems=[ROOT])
    request = p.BundleWriteRequest(bundle)
    await site.server.context.apply(MessageType.PEERING_TRUST_BUNDLE_WRITE, request)
    assert not await site.establish()
    assert site.peerings.bundle("acme").value
    assert not await site.establish(replace(FORGED, server_name="server.dc1.peering.new.consul"))
    assert site.peerings.bundle("acme").value is None
    assert site.row().peer_ca_pems == [OTHER_ROOT]


async def test_a_deletion_ignores_case_and_can_be_repeated(site: Site) -> None:
    await site.generate()
    for _ in range(2):
        await call(site.server, "Peering.Delete", name="ACME")
    await until(lambda: site.row() is None)


async def test_a_blocking_read_returns_with_a_higher_index_when_a_stream_opens(site: Site) -> None:
    record = site.server.peering.tracker.record((await site.generate()).peer_id)
    before = await call(site.server, "Peering.List")
    waiting = asyncio.create_task(call(site.server, "Peering.List", min_query_index=before.index))
    record.connect()
    after = await asyncio.wait_for(waiting, 30)
    assert [row.state for row in after.peerings] == [p.ACTIVE]
    assert after.index > before.index
    await site.generate(peer_name="globex")
    assert site.row("globex").create_index > after.index


@pytest.mark.parametrize(
    ("rules", "allowed"),
    [
        ('mesh = "write"\nacl = "write"', 0),
        ('peering = "read"', 2),
        ('operator = "read"', 2),
        ('peering = "write"', 5),
        ('operator = "write"', 5),
        ('operator = "write"\npeering = "deny"', 0),
    ],
)
async def test_the_rule_peering_or_else_operator_decides(
    site: Site, rules: str, allowed: int
) -> None:
    token = await new_token(site.server, rules)
    requests = {"Read": {}, "List": {}, "Delete": {"name": "a"}}
    requests |= {name: {"peer_name": "a"} for name in ("GenerateToken", "Establish")}
    denied = [
        "Permission denied" in await error_of(site.server, f"Peering.{name}", token=token, **fields)
        for name, fields in requests.items()
    ]
    assert denied == [False] * allowed + [True] * (5 - allowed)


async def test_without_the_setting_all_five_requests_are_refused() -> None:
    async with leading_server(peering=PeeringSettings(enabled=False)) as server:
        for name in ("Read", "List", "Delete", "GenerateToken", "Establish"):
            assert await error_of(server, f"Peering.{name}") == errors.PeeringDisabledError.MESSAGE
