"""What a branch, whose CA signs anything, can do to real Envoys of another datacenter.

See docs/design/branches.md.
"""

import asyncio
import socket
import ssl
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from copy import replace
from functools import partial
from itertools import product
from pathlib import Path
from random import Random
from typing import Any
from unittest.mock import patch

import pytest

from proconsul.dev.waiting import equals
from proconsul.domain.catalog import types as c
from proconsul.domain.mesh.ca.types import IssuedCert
from proconsul.domain.mesh.config_entries.disconnects import Disconnect, with_disconnect
from proconsul.domain.mesh.config_entries.messages import ConfigEntryResponse
from proconsul.domain.mesh.gateways import GatewayService, IndexedGatewayServices
from proconsul.domain.mesh.intentions.types import ClaimForwarding, IndexedIntentionMatches
from proconsul.mesh.envoy.forwarding import gateway_hint
from proconsul.mesh.envoy.names import caller_hints, service_sni
from proconsul.mesh.proxycfg import fetch
from proconsul.rpc import methods
from tests.interop.envoy_support import Client
from tests.interop.peer_callers_support import (
    DOMAIN,
    GATEWAY_ID,
    HOST,
    Authority,
    Exporter,
    entry,
    exporting,
)
from tests.support import intention_model as model
from tests.support.waiting import eventually

pytestmark = pytest.mark.ci

DB = service_sni("db", "dc1", DOMAIN)
API = service_sni("api", "dc1", DOMAIN)
TILLS = {("db", model.GROUP, "till"): "allow"}


def uri_of(datacenter: str, service: str) -> str:
    return f"spiffe://{DOMAIN}/ns/default/dc/{datacenter}/svc/{service}"


class Centre:
    """The proxies of dc1, for the TCP service `db` and the HTTP service `api`."""

    def __init__(self, cluster: Exporter, branches: dict[str, Authority]) -> None:
        self.cluster = cluster
        self.branches = branches

    def intend(self, rules: model.Rules, **fields: Any) -> None:
        """Sets the intentions of both services, and publishes the present branches."""
        rows = model.ranked(model.entries_of(rules))
        matches = IndexedIntentionMatches(matches=[rows], branches=tuple(self.branches), **fields)
        self.cluster.servers.set(methods.INTENTION_MATCH, matches)
        self.cluster.trust(self.cluster.ours)

    def leaf(self, datacenter: str, service: str) -> IssuedCert:
        return self.branches.get(datacenter, self.cluster.ours).issue(uri_of(datacenter, service))

    async def request(
        self, leaf: IssuedCert, hints: Sequence[str], path: str = "/", headers: str = ""
    ) -> str:
        """Returns the request as the application has got it, or ""."""
        with suppress(OSError, asyncio.IncompleteReadError):
            client = await self.cluster.connect(leaf, API, "api", hints)
            try:
                client.writer.write(f"GET {path} HTTP/1.1\r\nHost: x\r\n{headers}\r\n".encode())
                if (await client.reader.readuntil(b"\r\n\r\n")).startswith(b"HTTP/1.1 200"):
                    return (await client.reader.readuntil(b"\r\n\r\n")).decode()
            finally:
                await client.close()
        return ""

    async def open(self, datacenter: str, service: str) -> Client:
        """Waits until a caller may connect to `db`, and returns its connection."""
        call = (self.leaf(datacenter, service), DB, "db", caller_hints(service, datacenter))
        await eventually(partial(self.cluster.hears, *call))
        client = await self.cluster.connect(*call)
        assert await client.reader.readline() == b"hello\n"
        return client


@asynccontextmanager
async def centre_in(
    folder: Path, proxies: Sequence[str] = ("db", "api"), **options: Any
) -> AsyncIterator[Centre]:
    branches = {name: Authority(DOMAIN) for name in model.BRANCHES}
    of_federation = fetch.trust

    async def trust(query: Any) -> Any:
        return replace(
            await of_federation(query), branches={name: ca.root for name, ca in branches.items()}
        )

    with patch.object(fetch, "trust", trust):
        async with exporting(folder, proxies=proxies, **options) as cluster:
            yield Centre(cluster, branches)


def use_terminating_gateway(cluster: Exporter) -> None:
    servers = cluster.servers
    protocols = {"db": "tcp", "api": "http"}
    cluster.register(cluster.proxy(c.TERMINATING_GATEWAY, "terminating"))
    links = [
        GatewayService(gateway_kind=c.TERMINATING_GATEWAY, service=c.ServiceName(name))
        for name in protocols
    ]
    servers.set(methods.CATALOG_GATEWAY_SERVICES, IndexedGatewayServices(services=links))
    linked = entry("terminating-gateway", "terminating-proxy", Services=[{"Name": "*"}])
    servers.set(f"{methods.CONFIG_ENTRY_GET} {linked.name}", ConfigEntryResponse(entry=linked))
    for name, protocol in protocols.items():
        service = c.NodeService(service=name, port=cluster.applications[protocol])
        row = c.CheckServiceNode(c.Node(address=HOST), service)
        servers.set(f"{name}.dc1", c.IndexedCheckServiceNodes(nodes=[row]))
        cluster.ports[name] = cluster.ports["terminating"]


@pytest.mark.parametrize(
    ("is_gateway", "default", "rounds"),
    [
        (True, True, 1),
        pytest.param(False, True, 9, marks=pytest.mark.nightly),
        pytest.param(False, False, 10, marks=pytest.mark.nightly),
        pytest.param(True, False, 5, marks=pytest.mark.nightly),
    ],
)
async def test_generated_intentions_admit_what_the_model_does(
    tmp_path: Path, is_gateway: bool, default: bool, rounds: int
) -> None:
    options = {"proxies": ["terminating"], "prepare": use_terminating_gateway} if is_gateway else {}
    random = Random(rounds)
    async with centre_in(tmp_path, default_allows=default, **options) as centre:

        async def difference(
            rules: model.Rules, datacenter: str, service: str, path: str, skipped: int
        ) -> Any:
            leaf = centre.leaf(datacenter, service)
            hints = caller_hints(service, datacenter)[skipped:]
            call = (
                centre.request(leaf, hints, path)
                if path
                else centre.cluster.hears(leaf, DB, "db", hints)
            )
            is_trusted = skipped < 2 or datacenter not in model.BRANCHES
            expected = is_trusted and model.allows(
                rules, datacenter, service, default=default, path=path
            )
            return bool(await call) != expected and (rules, datacenter, service, path, skipped)

        async def first_difference(rules: model.Rules, calls: list[Any]) -> Any:
            found = await asyncio.gather(*(difference(rules, *call) for call in calls))
            return next(filter(None, found), None)

        centre.intend(TILLS)
        await (await centre.open("shop1", "till")).close()
        for _ in range(rounds):
            rules = model.random_rules(random)
            every_call = product(model.DATACENTERS, model.SERVICES, ("", "/", "/public"))
            calls = [(*call, random.choice((0, 0, 0, 1, 2, 3))) for call in every_call]
            centre.intend(rules)
            await asyncio.sleep(0.3)  # Calls before the update would only have to be repeated.
            await eventually(partial(first_difference, rules, calls), accept=equals(None))


async def test_a_branch_cannot_send_a_visitors_claims_even_under_the_edges_name(
    tmp_path: Path,
) -> None:
    async with centre_in(tmp_path, proxies=["api"], default_allows=True) as centre:
        centre.intend(
            {("db", "shop1", "*"): "allow"}, claims=ClaimForwarding(("x-user",), ("edge",))
        )

        async def received(datacenter: str) -> str:
            leaf = centre.leaf(datacenter, "edge")
            headers = "X-User: claims\r\nx_user: twin\r\napi_key: kept\r\n"
            return await centre.request(leaf, caller_hints("edge", datacenter), "/", headers)

        async def is_admitted() -> bool:
            return bool(await received("shop1"))

        await eventually(is_admitted)
        for datacenter, expected in (("shop1", ["kept"]), ("dc1", ["claims", "kept"])):
            request = await received(datacenter)
            assert [
                word for word in ("claims", "twin", "kept") if f": {word}" in request
            ] == expected


def resume(file: Path, port: int, second: Sequence[str], version: ssl.TLSVersion) -> bool:
    """Returns True if a session of shop1's till is resumed with other hints."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.maximum_version = version
    context.load_cert_chain(file)
    context.set_alpn_protocols(caller_hints("till", "shop1"))
    with context.wrap_socket(socket.create_connection((HOST, port), 30)) as first:
        assert first.recv(9) == b"hello\n"
        session = first.session
    context.set_alpn_protocols(second)
    with (
        suppress(OSError),
        context.wrap_socket(socket.create_connection((HOST, port), 30), session=session) as again,
    ):
        return bool(again.session_reused)
    return False


async def test_a_branch_passes_for_nobody_else_whatever_its_ca_signs(tmp_path: Path) -> None:
    async with centre_in(tmp_path, default_allows=True) as centre:
        cluster = centre.cluster
        centre.intend(TILLS | {("db", "shop12", "*"): "allow"})
        evil = centre.branches["shop1"]
        till = uri_of("shop1", "till")
        own = caller_hints("till", "shop1")
        others = [(), caller_hints("till", "shop12"), [gateway_hint("acme")]]
        await (await centre.open("shop1", "till")).close()
        await eventually(
            partial(cluster.status, centre.leaf("dc1", "job"), API, "api"), accept=equals(200)
        )
        denied = uri_of("shop1", "web")
        for stolen in (uri_of("dc1", "till"), uri_of("shop12", "till"), GATEWAY_ID):
            forgeries = [
                evil.issue(stolen),
                evil.issue(denied, stolen),
                evil.issue(f"{denied};URI={stolen}"),
            ]
            for forged, hints in product(forgeries, [own, own[1:], *others]):
                assert not await cluster.hears(forged, DB, "db", hints)
                assert not await centre.request(forged, hints)
            # An allowed caller must not show another name to the application.
            assert not await centre.request(evil.issue(till, stolen), own)
            assert not await centre.request(evil.issue(stolen, till), own)
            claim = f"x-forwarded-client-cert: By=a;Hash=ab;URI={stolen}\r\n"
            seen = await centre.request(
                evil.issue(till, dns=["payments"], subject="payments"), own, headers=claim
            )
            assert f";URI={till}\r\n" in seen
            assert stolen not in seen
            assert "payments" not in seen
        both = evil.issue(uri_of("dc1", "till"), uri_of("shop12", "till"), till)
        file = tmp_path / "resuming.pem"
        file.write_text(both.cert_pem + both.private_key_pem)
        for hints, version in product(
            [own, *others], (ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3)
        ):
            assert not await asyncio.to_thread(resume, file, cluster.ports["db"], hints, version)


@pytest.mark.nightly
async def test_a_change_closes_only_the_connections_that_it_forbids(tmp_path: Path) -> None:
    callers = [
        ("shop1", "till"),
        ("shop1", "web"),
        ("shop12", "till"),
        ("dc2", "web"),
        ("dc22", "web"),
        ("dc1", "job"),
    ]
    rules = TILLS | {("db", place, "web"): "allow" for place in ("shop1", "dc2", "dc22")}
    rules["db", "", "job"] = "allow"
    async with centre_in(tmp_path, ["db"]) as centre:
        centre.intend(rules)
        clients = {caller: await centre.open(*caller) for caller in callers}

        async def closes_only(*caller: str) -> None:
            centre.intend(rules)
            closed = clients.pop(caller)
            async with asyncio.timeout(30):
                assert not await closed.reader.read()
            await closed.close()
            assert all([await client.request("ping") == "ping" for client in clients.values()])

        centre.branches["shop3"] = Authority(DOMAIN)
        centre.intend(rules)
        clients["shop3", "till"] = await centre.open("shop3", "till")
        for place in ("shop1", "dc2"):
            del rules["db", place, "web"]
            await closes_only(place, "web")
        rules["db", "", "web"] = rules.pop(("db", "dc22", "web"))
        del centre.branches["shop12"]
        await closes_only("shop12", "till")
        mesh = entry(
            "mesh", "mesh", Meta=with_disconnect({}, Disconnect(1, "dc:shop3/", "*", "db"))
        )
        centre.cluster.servers.set(
            f"{methods.CONFIG_ENTRY_GET} mesh", ConfigEntryResponse(entry=mesh)
        )
        await closes_only("shop3", "till")
        rules["db", "shop1", "*"] = "deny"
        await closes_only("shop1", "till")
        for client in clients.values():
            await client.close()
