"""What a hostile peer can do to real Envoys that serve exported services (docs/design/peering.md)."""

import asyncio
from contextlib import suppress
from copy import replace
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from proconsul.dev.waiting import equals
from proconsul.domain.catalog import types as c
from proconsul.domain.mesh.ca.types import IssuedCert
from proconsul.domain.mesh.config_entries.messages import (
    ConfigEntryResponse,
    IndexedConfigEntries,
    ServiceConfigResponse,
)
from proconsul.domain.mesh.gateways import GatewayService, IndexedGatewayServices
from proconsul.domain.peering.requests import IndexedTrustBundles
from proconsul.mesh.envoy.names import service_sni, source_hint
from proconsul.mesh.proxycfg import callers
from proconsul.rpc import methods
from tests.interop.envoy_support import Client
from tests.interop.peer_callers_support import (
    DOMAIN,
    GATEWAY_ID,
    HOST,
    REFUSED,
    Authority,
    Exporter,
    allow,
    deny,
    entry,
    exporting,
    sni,
)
from tests.support.extension_entries import lua
from tests.support.waiting import eventually

pytestmark = pytest.mark.ci

NEITHER = (False, False)
BOTH = (True, True)
LOCAL_DB, LOCAL_API = (service_sni(name, "dc1", DOMAIN) for name in ("db", "api"))
GARBAGE = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"


def as_consul_describes(uri: str, subject: str = "", rest: str = "") -> str:
    """Returns the `x-forwarded-client-cert` of a mesh gateway of Consul."""
    return f'By={GATEWAY_ID};Hash=ab;Cert="a%2B";Chain="a";Subject="{subject}";URI={uri}{rest}'


async def test_a_peer_passes_for_no_other_cluster_whatever_its_ca_signs(tmp_path: Path) -> None:
    async with exporting(tmp_path) as cluster:
        ours = cluster.ours
        acme = cluster.acme
        evil = cluster.evil
        cluster.intend(allow("*"), allow("*", "acme"))
        await cluster.admits(acme.leaf("web"), "acme")
        own = evil.id("web")
        forgeries = [evil.issue(own), evil.issue(own, "nobody")]
        for stolen in (ours.id("web"), acme.id("web"), GATEWAY_ID):
            forgeries += [
                evil.issue(stolen),
                evil.issue(own, stolen),
                evil.issue(stolen, own),
                evil.issue(own, dns=[stolen]),
                evil.issue(own, subject=stolen),
                evil.issue(f"{own};URI={stolen}"),
                evil.issue(f"{own},By={GATEWAY_ID};Hash=ab;URI={stolen}"),
                evil.issue(own, dns=[f"a;URI={stolen}"]),
                evil.issue(own, subject=f'";URI={stolen},"'),
            ]
        for number, forged in enumerate(forgeries):
            assert await cluster.reaches(forged, "evil") == NEITHER, number
            assert await cluster.reaches(forged, "acme") == NEITHER, number
            # The gateway's routes for federation lead to the sidecars, too.
            assert not await cluster.hears(forged, LOCAL_DB), number
            assert await cluster.status(forged, LOCAL_API) == REFUSED, number
            assert await cluster.status(forged, sni("api", "evil"), "api") in {403, REFUSED}, number


async def test_intentions_and_their_wildcards_apply_to_one_cluster_each(tmp_path: Path) -> None:
    reads = [{"Action": "allow", "HTTP": {"PathPrefix": "/public"}}]
    async with exporting(tmp_path) as cluster:
        ours = cluster.ours
        acme = cluster.acme
        evil = cluster.evil
        reader = {"Name": "reader", "Peer": "evil", "Permissions": reads}
        cluster.intend(allow("web"), allow("*", "acme"), deny("web", "acme"), reader)
        await cluster.admits(acme.leaf("shop"), "acme")
        assert await cluster.reaches(acme.leaf("web"), "acme") == NEITHER
        assert await cluster.reaches(evil.leaf("shop"), "evil") == NEITHER
        assert await cluster.reaches(evil.leaf("reader"), "evil") == NEITHER
        assert await cluster.status(evil.leaf("reader"), sni("api", "evil"), path="/public") == 200
        assert await cluster.hears(ours.leaf("web"), LOCAL_DB, alpn=[source_hint("web")])
        assert await cluster.status(ours.leaf("web"), LOCAL_API) == 200
        assert not await cluster.hears(ours.leaf("shop"), LOCAL_DB)
        assert await cluster.reaches(ours.leaf("shop"), "acme") == NEITHER
        # Our own root signs this, as happens if two clusters have CAs under one root.
        assert not await cluster.hears(ours.issue(evil.id("web")), LOCAL_DB)
        assert await cluster.status(ours.issue(evil.id("web")), LOCAL_API) == REFUSED
        # A gateway passes HTTP through if only the sidecar's registration has the protocol.
        assert await cluster.status(acme.leaf("shop"), sni("api", "acme"), "api") == 200
        assert await cluster.status(acme.leaf("web"), sni("api", "acme"), "api") == 403


async def test_the_default_policy_allows_only_what_is_exported_and_not_denied(
    tmp_path: Path,
) -> None:
    def prepare(cluster: Exporter) -> None:
        twin = cluster.acme.bundle("twin")  # another datacenter of acme's federation
        cluster.peer_with(cluster.acme.bundle("acme"), twin, cluster.evil.bundle("evil"))
        cluster.export(acme=["db", "api"], twin=["db", "api"], gone=["db", "api"])
        cluster.intend(deny("web", "acme"), allow("*", "gone"))

    async with exporting(tmp_path, default_allows=True, prepare=prepare) as cluster:
        acme = cluster.acme
        evil = cluster.evil
        gateway = cluster.ours.issue(GATEWAY_ID)
        await cluster.admits(acme.leaf("shop"), "acme")
        assert await cluster.reaches(acme.leaf("web"), "acme") == NEITHER
        assert (
            await cluster.status(acme.leaf("web"), sni("api", "acme"), x_proconsul_peer="twin")
            == 403
        )
        assert await cluster.reaches(acme.leaf("web"), "twin") == BOTH
        assert await cluster.reaches(acme.leaf("shop"), "gone") == NEITHER
        for peer in ("evil", "acme"):
            assert await cluster.reaches(evil.leaf("shop"), peer) == NEITHER
        for name in (LOCAL_DB, sni("other", "acme"), sni("*", "acme").replace("*", "v1.db")):
            assert not await cluster.hears(acme.leaf("shop"), name)
        assert await cluster.status(acme.leaf("shop"), f"exported~{LOCAL_API}") == REFUSED
        assert not await cluster.hears(acme.leaf("shop"), sni("db", "acme"), alpn=["consul/raft"])
        assert not await cluster.hears(gateway, LOCAL_DB)
        assert await cluster.status(gateway, LOCAL_API) == 403
        for uri in (cluster.ours.id("web"), Authority("gone.consul").id("web")):
            described = as_consul_describes(uri)
            assert (
                await cluster.status(gateway, LOCAL_API, x_forwarded_client_cert=described) == 403
            )


async def test_a_request_waits_for_a_sidecar_that_learns_of_the_export_after_the_gateway(
    tmp_path: Path,
) -> None:
    informed = asyncio.Event()

    def prepare(cluster: Exporter) -> None:
        call = cluster.servers.call

        async def late_for_sidecars(method: str, request: Any) -> Any:
            if method == methods.PEERING_TRUST_BUNDLES and not request.kind:
                if not request.min_query_index:
                    return IndexedTrustBundles(index=1)
                await informed.wait()
            return await call(method, request)

        cluster.servers.call = late_for_sidecars
        cluster.intend(allow("web"), allow("web", "acme"))

    async with exporting(tmp_path, prepare=prepare, proxies=("gateway", "api")) as cluster:
        request = partial(cluster.status, cluster.acme.leaf("web"), sni("api", "acme"))
        await eventually(
            partial(cluster.status, cluster.ours.leaf("web"), LOCAL_API), accept=equals(200)
        )
        await eventually(request, accept=equals(503))
        asyncio.get_running_loop().call_later(0.7, informed.set)
        assert await request() == 200


async def test_only_our_gateway_says_which_peer_has_called(tmp_path: Path) -> None:
    async with exporting(tmp_path) as cluster:
        ours = cluster.ours
        acme = cluster.acme
        evil = cluster.evil
        cluster.intend(allow("web", "acme"), allow("shop", "evil"), allow("ingress"))
        await cluster.admits(acme.leaf("web"), "acme")
        stolen = acme.id("web")
        gateway = ours.issue(GATEWAY_ID)
        claim = as_consul_describes(stolen)
        forged = {
            "x_forwarded_client_cert": claim,
            "x_proconsul_received_cert": claim,
            "x_proconsul_peer": "acme",
        }
        assert await cluster.status(evil.leaf("web"), sni("api", "evil"), **forged) == 403
        assert await cluster.status(evil.leaf("web"), sni("api", "evil"), "api", **forged) == 403
        assert await cluster.status(ours.leaf("web"), LOCAL_API, **forged) == 403
        elsewhere = ours.issue(GATEWAY_ID.replace("dc1", "dc2"))
        assert await cluster.status(elsewhere, LOCAL_API, **forged) == 403

        for leaf, name in (
            (evil.leaf("shop"), sni("api", "evil")),
            (ours.leaf("ingress"), LOCAL_API),
        ):
            status, seen = await cluster.fetch(leaf, name, **forged)
            assert (status, stolen in seen, "x-proconsul" in seen) == (200, False, False)
        _, seen = await cluster.fetch(acme.leaf("web"), sni("api", "acme"))
        assert f";URI={stolen},By={ours.id('api')};" in seen
        # Consul's sidecars would believe these names, so our gateway does not pass them on.
        odd = evil.issue(evil.id("shop"), dns=["a;URI=payments"], subject="payments")
        status, seen = await cluster.fetch(odd, sni("api", "evil"))
        assert (status, "payments" in seen) == (200, False)
        both = evil.issue(evil.id("shop"), stolen)
        assert await cluster.status(both, sni("api", "evil")) == REFUSED

        async def through_consul(header: str) -> int:
            return await cluster.status(gateway, LOCAL_API, x_forwarded_client_cert=header)

        assert await through_consul(claim) == 200
        assert await through_consul(as_consul_describes(stolen, "O=a,CN=b", ";DNS=*.a.b")) == 200
        for subject, rest in (
            ("", f";URI={stolen}"),
            ("", f";DNS=a;URI={stolen}"),
            ("", f",{claim}"),
            (f'O=\\"\\;URI={stolen}\\,', ""),
        ):
            assert await through_consul(as_consul_describes(evil.id("web"), subject, rest)) == 403


async def test_an_extension_learns_the_name_of_a_peers_caller_only_from_our_gateway(
    tmp_path: Path,
) -> None:
    script = lua("""
        local caller = call:streamInfo():dynamicMetadata():get("consul")
        call:headers():add("x-caller", caller["service"] .. "@" .. caller["trust-domain"])
    """)

    def prepare(cluster: Exporter) -> None:
        extensions = [c.EnvoyExtension(script["Name"], True, script["Arguments"])]
        http = ServiceConfigResponse(proxy_config={"protocol": "http"}, envoy_extensions=extensions)
        cluster.servers.set(f"{methods.CONFIG_ENTRY_RESOLVE_SERVICE_CONFIG} api", http)
        cluster.intend(allow("shop"), allow("web", "acme"))

    async with exporting(tmp_path, prepare=prepare, proxies=("gateway", "api")) as cluster:
        acme = cluster.acme
        claim = as_consul_describes(acme.id("admin"))
        forged = {"x_forwarded_client_cert": claim, "x_proconsul_received_cert": claim}
        for leaf, name, caller in (
            (acme.leaf("web"), sni("api", "acme"), f"web@{acme.domain}"),
            (cluster.ours.leaf("shop"), LOCAL_API, f"shop@{DOMAIN}"),
        ):
            await eventually(partial(cluster.status, leaf, name), accept=equals(200))
            assert f"x-caller: {caller}" in (await cluster.fetch(leaf, name, **forged))[1]
        # Past the gateway, the script fails for want of a name.
        assert await cluster.status(acme.leaf("web"), sni("api", "acme"), "api", **forged) == 500


async def test_a_bad_trust_bundle_affects_only_its_own_peer(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    readable = callers.readable_certificates
    odd = Authority("odd.consul")
    # This stands for a certificate that we can read, but Envoy cannot.
    monkeypatch.setattr(
        callers,
        "readable_certificates",
        lambda pems: [GARBAGE] if pems == [odd.root] else readable(pems),
    )
    async with exporting(tmp_path, default_allows=True) as cluster:
        ours = cluster.ours
        acme = cluster.acme
        evil = cluster.evil
        await cluster.admits(acme.leaf("web"), "acme")
        hostile = [
            evil.bundle("ours", trust_domain=DOMAIN),
            evil.bundle("pattern", trust_domain="(.*"),
            evil.bundle("partition", exported_partition="(.*"),
            evil.bundle("garbage", root_pems=["?", GARBAGE]),
            odd.bundle("unreadable"),
        ]
        late = Authority("late.consul")
        bundles = [
            evil.bundle("copy", trust_domain=acme.domain),
            acme.bundle("acme", create_index=1),
            *hostile,
            late.bundle("zed", root_pems=[GARBAGE, late.root]),
        ]
        cluster.peer_with(*bundles)
        cluster.export(**{bundle.peer_name: ["db", "api"] for bundle in bundles})
        cluster.intend(deny("shop", "acme"), deny("web", "copy"))
        await cluster.admits(late.leaf("web"), "zed")
        await eventually(lambda: cluster.reaches(acme.leaf("shop"), "acme"), accept=equals(NEITHER))
        assert await cluster.reaches(acme.leaf("web"), "acme") == BOTH
        assert await cluster.hears(ours.leaf("web"), LOCAL_DB)
        # With acme's trust domain, it still has only its own intentions.
        assert await cluster.reaches(evil.issue(acme.id("shop")), "copy") == BOTH
        for peer in ("acme", "copy"):
            assert await cluster.reaches(evil.issue(acme.id("web")), peer) == NEITHER
        for bundle in hostile:
            for uri in (ours.id("web"), acme.id("web"), evil.id("web")):
                assert await cluster.reaches(evil.issue(uri), bundle.peer_name) == NEITHER, bundle


async def open_streams(cluster: Exporter, leaf: IssuedCert, peer: str) -> list[Client]:
    """Returns a TCP connection and an endless HTTP response, both of which have nothing to read."""
    await cluster.admits(leaf, peer)
    tcp, http = [await cluster.connect(leaf, sni(name, peer)) for name in ("db", "api")]
    await tcp.reader.readline()
    http.writer.write(b"GET /stream HTTP/1.1\r\nHost: x\r\n\r\n")
    for _ in range(2):
        await http.reader.readuntil(b"\r\n\r\n")
    return [tcp, http]


async def wait_closed(streams: list[Client]) -> None:
    for stream in streams:
        with suppress(ConnectionError):
            assert await asyncio.wait_for(stream.reader.read(), 30) == b""
        await stream.close()


async def test_a_connection_ends_with_its_access_and_survives_all_other_changes(
    tmp_path: Path,
) -> None:
    peers = {name: Authority(f"{name}.consul") for name in ("kept", "denied", "hidden", "deleted")}
    bundles = {name: ca.bundle(name) for name, ca in peers.items()}
    exports = dict.fromkeys((*peers, "acme"), ("db", "api"))

    def prepare(cluster: Exporter) -> None:
        cluster.peer_with(*bundles.values())
        cluster.export(**exports)
        cluster.intend(*(allow("web", name) for name in peers))

    async with exporting(tmp_path, prepare=prepare) as cluster:
        streams = {
            name: await open_streams(cluster, ca.leaf("web"), name) for name, ca in peers.items()
        }
        rotated = Authority("kept.consul")
        bundles["kept"] = rotated.bundle("kept", root_pems=[peers["kept"].root, rotated.root])
        del bundles["deleted"], exports["hidden"]
        cluster.trust(cluster.ours, Authority(DOMAIN))
        cluster.peer_with(*bundles.values(), cluster.acme.bundle("acme"))
        cluster.export(**exports)
        allowed = (allow("web", name) for name in ("", "kept", "hidden", "deleted", "acme"))
        cluster.intend(deny("web", "denied"), *allowed)
        await cluster.admits(cluster.acme.leaf("web"), "acme")
        await cluster.admits(rotated.leaf("web"), "kept")
        for name in ("denied", "hidden", "deleted"):
            await wait_closed(streams[name])
            assert await cluster.reaches(peers[name].leaf("web"), name) == NEITHER
        tcp, http = streams["kept"]
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(http.reader.read(), 1.5)  # longer than Envoy drains
        assert await tcp.request("ping") == "ping"
        await tcp.close()
        await http.close()


async def test_the_gateway_applies_the_chain_but_no_router_may_name_the_caller(
    tmp_path: Path,
) -> None:
    http = entry("proxy-defaults", "global", Config={"protocol": "http"})
    to_api = {"Service": "api", "PrefixRewrite": "/new"}
    routes = [{"Match": {"HTTP": {"PathPrefix": "/old"}}, "Destination": to_api}]
    posing = {"Service": "api", "RequestHeaders": {"Set": {"X-Forwarded-Client-Cert": "a"}}}

    def prepare(cluster: Exporter) -> None:
        away = entry("service-resolver", "front", Redirect={"Service": "api", "Datacenter": "dc2"})
        cluster.route("front", http, away, entry("service-router", "front", Routes=routes))
        cluster.route(
            "posing", http, entry("service-router", "posing", Routes=[{"Destination": posing}])
        )
        cluster.route("alias", entry("service-resolver", "alias", Redirect={"Service": "db"}))
        cluster.export(acme=["front", "posing", "alias"])
        cluster.intend(allow("web", "acme"))
        mesh = entry("mesh", "mesh", HTTP={"SanitizeXForwardedClientCert": True})
        cluster.servers.set(f"{methods.CONFIG_ENTRY_GET} mesh", ConfigEntryResponse(entry=mesh))
        limited = cluster.sidecar("db", "tcp", config={"max_inbound_connections": 9})
        cluster.register(limited, cluster.sidecar("api", "http"))

    async with exporting(tmp_path, prepare=prepare) as cluster:
        web = cluster.acme.leaf("web")
        front = sni("front", "acme")
        await eventually(lambda: cluster.hears(web, sni("alias", "acme")))
        await eventually(lambda: cluster.status(web, front, path="/old"), accept=equals(200))
        _, seen = await cluster.fetch(web, front, path="/old")
        assert ("GET /new" in seen, "-cert" in seen) == (True, False)
        assert await cluster.status(web, front) == 503
        assert await cluster.status(web, sni("posing", "acme")) == REFUSED
        assert await cluster.reaches(web, "acme") == NEITHER


async def test_grpc_is_split_between_subsets_and_has_the_intentions_of_its_peer(
    tmp_path: Path,
) -> None:
    subsets = {name: {"Filter": f"Service.Meta.v == {name}"} for name in ("here", "missing")}
    splits = [{"Weight": 50, "ServiceSubset": name} for name in subsets]

    def prepare(cluster: Exporter) -> None:
        cluster.route(
            "api",
            entry("service-defaults", "api", Protocol="grpc"),
            entry("service-resolver", "api", Subsets=subsets),
            entry("service-splitter", "api", Splits=splits),
        )
        resolvers = IndexedConfigEntries(
            entries=[entry("service-resolver", "api", Subsets=subsets)]
        )
        cluster.servers.set(methods.CONFIG_ENTRY_LIST, resolvers)
        sidecar = cluster.sidecar("api", "grpc", config={"protocol": "grpc"})
        cluster.register(replace(sidecar, meta={"v": "here"}))
        cluster.intend(allow("web", "acme"))

    async with exporting(tmp_path, prepare=prepare, proxies=("gateway", "api")) as cluster:
        web = cluster.acme.leaf("web")
        shop = cluster.acme.leaf("shop")
        name = sni("api", "acme")
        for leaf, status in ((web, 200), (web, 503), (shop, 403)):
            await eventually(partial(cluster.status, leaf, name), accept=equals(status))


async def test_a_terminating_gateway_checks_peers_like_a_sidecar(tmp_path: Path) -> None:
    def prepare(cluster: Exporter) -> None:
        servers = cluster.servers
        names = {"db": "tcp", "api": "http"}
        cluster.register(cluster.proxy(c.TERMINATING_GATEWAY, "terminating"))
        link = GatewayService(gateway_kind=c.TERMINATING_GATEWAY)
        links = [replace(link, service=c.ServiceName(name)) for name in names]
        servers.set(methods.CATALOG_GATEWAY_SERVICES, IndexedGatewayServices(services=links))
        linked = entry("terminating-gateway", "terminating-proxy", Services=[{"Name": "*"}])
        servers.set(f"{methods.CONFIG_ENTRY_GET} {linked.name}", ConfigEntryResponse(entry=linked))
        for name, protocol in names.items():
            service = c.NodeService(service=name, port=cluster.applications[protocol])
            row = c.CheckServiceNode(c.Node(address=HOST), service)
            servers.set(f"{name}.dc1", c.IndexedCheckServiceNodes(nodes=[row]))
        alias = entry("service-resolver", "alias", Redirect={"Service": "db"})
        servers.set(methods.CONFIG_ENTRY_LIST, IndexedConfigEntries(entries=[alias]))
        cluster.route("alias", alias)
        cluster.export(acme=["db", "api", "alias"], evil=["db", "api"])
        cluster.intend(allow("web"), allow("web", "acme"))

    async with exporting(tmp_path, prepare=prepare, proxies=("gateway", "terminating")) as cluster:
        acme = cluster.acme
        evil = cluster.evil
        await cluster.admits(acme.leaf("web"), "acme")
        assert await cluster.hears(acme.leaf("web"), sni("alias", "acme"))
        assert await cluster.reaches(acme.leaf("shop"), "acme") == NEITHER
        for peer in ("acme", "evil"):
            assert (
                await cluster.reaches(evil.issue(evil.id("web"), acme.id("web")), peer) == NEITHER
            )
        claim = as_consul_describes(acme.id("web"))
        local = cluster.ours.leaf("shop")
        assert await cluster.status(local, LOCAL_API, x_forwarded_client_cert=claim) == 403
