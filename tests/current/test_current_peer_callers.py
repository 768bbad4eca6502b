"""During a migration, a gateway of one program forwards a peer's calls to sidecars of the other."""

import os
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import pytest

from proconsul.dev.ports import free_port
from proconsul.dev.waiting import equals
from proconsul.domain.mesh.ca.types import IssuedCert
from proconsul.domain.peering.service_names import exported_sni
from tests.current.roles_support import PROGRAMS, command_of
from tests.interop.acl_support import MASTER, call_json
from tests.interop.agent_support import AgentProcess, Agents, until
from tests.interop.envoy_support import envoy_binary
from tests.interop.peer_callers_support import HOST, Callers, allow, serve_applications
from tests.interop.peer_stream_support import Side, changes_arrive
from tests.support.waiting import eventually

pytestmark = [
    pytest.mark.peer,
    pytest.mark.timeout(600),
    pytest.mark.nightly,
    pytest.mark.given("CONSUL"),
]
PROTOCOLS = {"db": "tcp", "api": "http"}


@contextmanager
def envoy(agent: AgentProcess, proxy_id: str, *flags: str) -> Iterator[None]:
    """Runs `connect envoy` of the agent's own program."""
    flags += (f"-proxy-id={proxy_id}", f"-admin-bind={HOST}:{free_port()}", f"-token={MASTER}")
    flags += (f"-http-addr={agent.address}:8500", f"-grpc-addr={agent.address}:8502")
    flags += (f"-envoy-binary={envoy_binary()}",)
    flags += () if agent.ours else ("-ignore-envoy-compatibility",)
    command = [*agent.command, "connect", "envoy", *flags, "--", "--concurrency", "1"]
    with (agent.path / f"{proxy_id}.log").open("wb") as log:
        process = subprocess.Popen(command, stdout=log, stderr=log, start_new_session=True)
    try:
        yield
    finally:
        os.killpg(process.pid, 9)
        process.wait()


def export(
    side: Side, gateways: AgentProcess, sidecars: AgentProcess, ports: dict[str, int]
) -> None:
    """Registers the proxies. `ports` has that of the gateway, and those of the applications."""
    gateway = {"Kind": "mesh-gateway", "Name": "mesh-gateway", "Port": ports["gateway"]}
    call_json(gateways, "PUT", "/v1/agent/service/register", gateway | {"Address": HOST})
    for name, protocol in PROTOCOLS.items():
        side.call("PUT", "config", {"Kind": "service-defaults", "Name": name, "Protocol": protocol})
        sources = [allow("web", "peer"), allow("shop")]
        side.call("PUT", "config", {"Kind": "service-intentions", "Name": name, "Sources": sources})
        proxy = {"DestinationServiceName": name, "LocalServicePort": ports[protocol]}
        sidecar = {"Kind": "connect-proxy", "Name": f"{name}-proxy", "Port": free_port()}
        call_json(sidecars, "PUT", "/v1/agent/service/register", sidecar | {"Proxy": proxy})
        call_json(sidecars, "PUT", "/v1/agent/service/register", {"Name": name})
    services = [{"Name": name, "Consumers": [{"Peer": "peer"}]} for name in PROTOCOLS]
    side.call(
        "PUT", "config", {"Kind": "exported-services", "Name": "default", "Services": services}
    )


def leaf_of(side: Side, service: str) -> IssuedCert:
    leaf = side.call("GET", f"agent/connect/ca/leaf/{service}")
    return IssuedCert(cert_pem=leaf["CertPEM"], private_key_pem=leaf["PrivateKeyPEM"])


@pytest.mark.parametrize("servers", PROGRAMS)
@pytest.mark.parametrize("proxies", [PROGRAMS, PROGRAMS[::-1]], ids="-forwards-to-".join)
async def test_only_the_allowed_service_of_the_peer_passes(
    tmp_path: Path, servers: str, proxies: tuple[str, str]
) -> None:
    with closing(Agents(tmp_path)) as agents, ExitStack() as envoys:
        east = Side(agents, "east", command_of(servers))
        west = Side(agents, "west", command_of("consul"))
        token = east.token()
        until(lambda: west.establish(token) or True)
        changes_arrive(east, west, 1)
        (server,) = east.servers
        tls = server.config["tls"] | {"internal_rpc": {"verify_server_hostname": True}}
        shared = {key: server.config[key] for key in ("datacenter", "primary_datacenter")}
        acl = {"enabled": True, "default_policy": "deny", "tokens": {"agent": MASTER}}
        gateways, sidecars = (
            agents.client(
                command_of(program), program, server, tls=tls, acl=acl,
                ports={"dns": -1, "grpc": 8502, "grpc_tls": -1}, connect={"enabled": True}, **shared,
            )
            for program in proxies
        )  # fmt: skip
        for agent in (gateways, sidecars):
            until(lambda: call_json(agent, "GET", "/v1/agent/connect/ca/roots"))  # noqa: B023 - it is called immediately
        async with serve_applications() as applications:
            callers = Callers(tmp_path, {"gateway": free_port()})
            export(east, gateways, sidecars, callers.ports | applications)
            envoys.enter_context(envoy(gateways, "mesh-gateway", "-gateway=mesh"))
            for name in PROTOCOLS:
                envoys.enter_context(envoy(sidecars, f"{name}-proxy"))
            domain = east.call("GET", "connect/ca/roots")["TrustDomain"]
            db, api = (exported_sni(name, "peer", domain) for name in PROTOCOLS)
            web = leaf_of(west, "web")
            shop = leaf_of(west, "shop")
            await eventually(lambda: callers.hears(web, db))
            await eventually(lambda: callers.status(web, api), accept=equals(200))
            assert await callers.status(shop, api) == 403
            assert not sidecars.ours or not await callers.hears(shop, db)  # Consul's let it listen
