"""Real calls through real Envoys for all pairs of settings. `mesh why` has to agree with each call.

Every proxy also has faulty upstreams or services, which must not disturb the others.

    FUZZ_SECONDS   go on for this long with random seeds, which give other covering arrays
    FUZZ_SEED      the first seed, to repeat a failure
"""

import os
import random
import secrets
import socket
import ssl
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import partial
from typing import Any

import pytest

from proconsul.dev import proof
from proconsul.dev.spec import GATEWAY_PORT
from proconsul.dev.waiting import WAIT_TIMEOUT_S, Missing, equals, until
from proconsul.testing.worlds import AclSpec, Api, LoopbackNetwork, Worlds, world_spec
from tests.e2e.mesh_cases import CENTRAL
from tests.e2e.pairwise_cases import Batch, Case, batches, covering_array
from tests.e2e.pairwise_deployment import Call, Deployment
from tests.e2e.pairwise_world import PATH, Federation

SECONDS = float(os.environ.get("FUZZ_SECONDS", "0"))
pytestmark = [pytest.mark.peer, pytest.mark.timeout(300 + 2 * SECONDS), pytest.mark.nightly]

TIMEOUT_S = 60.0
REPEATS = 4
"""So many calls in a row have to agree, since Envoy balances round-robin over its endpoints."""
_GATEWAY_HOPS = {"local": ["local-gateway", "remote-gateway"], "remote": ["remote-gateway"]}


@pytest.fixture(scope="module")
def federation(worlds: Worlds) -> Iterator[Federation]:
    spec = world_spec(2, acl=AclSpec(), agent_config=CENTRAL, log_level="INFO")
    with ExitStack() as stack, worlds(spec, LoopbackNetwork()) as world:
        proof.whole(world, WAIT_TIMEOUT_S)
        yield Federation(stack, world)


def test_calls_take_the_configured_route_and_mesh_why_agrees(federation: Federation) -> None:
    deadline = time.monotonic() + SECONDS
    seed = int(os.environ.get("FUZZ_SEED") or (secrets.randbits(32) if SECONDS else 1))
    while True:
        rng = random.Random(seed)
        cases = covering_array(rng)
        print(f"FUZZ_SEED={seed}: {len(cases)} cases")
        for batch in batches(cases):
            with Deployment(federation, batch, rng) as deployment:
                _run(federation, deployment)
        if time.monotonic() >= deadline:
            return
        seed += 1


def _run(federation: Federation, deployment: Deployment) -> None:
    calls = deployment.deploy()
    for call in calls:
        if call.case.fails_over:
            _wait(_arrives, federation, call, "decoy")
            call.fail_decoy()
    for call in sorted(calls, key=lambda call: call.case.fails_over):
        _wait(_arrives, federation, call, "wanted")
        intention = federation.mesh.intention(call.caller, call.service, "deny")
        deployment.callback(federation.mesh.primary.delete, intention)
    for call in calls:
        _wait(_is_denied, federation, call)


def _wait(check: Callable[..., None], federation: Federation, call: Call, *more: str) -> None:
    what = f"{check.__name__}{more} for {call.service}, {call.case}"
    until(partial(check, federation, call, *more), what, TIMEOUT_S)


def _expect(what: object, found: object, expected: object) -> None:
    if found != expected:
        raise Missing(f"{found} instead of {expected} in {what}")


def _arrives(federation: Federation, call: Call, role: str) -> None:
    """The right instance answers, the caller dials the right gateway, and `mesh why` says both."""
    case = call.case
    service = call.service
    datacenter = case.datacenter
    if role == "decoy":
        service = call.decoy_service
        datacenter = case.decoy_datacenter
    mode = case.mode if datacenter == "dc2" else ""
    before = federation.dialled(call.caller)
    for _ in range(REPEATS):
        _expect("the response", federation.call(call.port, call.host, case.protocol), role)
    gateways = {
        f"{federation.hosts['dc1'].lan}:{GATEWAY_PORT}": "local",
        f"{federation.hosts['dc2'].wan}:{GATEWAY_PORT}": "remote",
    }
    dialled = federation.dialled(call.caller) - before
    _expect(dialled, {gateways.get(address, "none") for _, address in dialled}, {mode or "none"})
    path = _why(federation, call, "unknown" if mode == "none" else "works")
    subset = f" (subset {role})" * ("subset" in case.feature and case.upstream != "prepared_query")
    _expect(path, path["Target"], f"{service}{subset} in {datacenter}")
    hops = [hop["Hop"] for hop in path["Hops"]]
    _expect(path, [hop for hop in hops if hop.endswith("gateway")], _GATEWAY_HOPS.get(mode, []))
    _expect(path, "external-service" in hops, not case.has_sidecars)
    _expect(path, _causes(path), set())


def _is_denied(federation: Federation, call: Call) -> None:
    for _ in range(2):
        try:
            responder = federation.call(call.port, call.host, call.case.protocol)
        except OSError:
            continue
        raise Missing(f"{responder} answers")
    path = _why(federation, call, "fails")
    # The refused calls may already count as errors.
    _expect(path, _causes(path) - {"measured-errors"}, {"denied"})


def _why(federation: Federation, call: Call, verdict: str) -> Any:
    """Checks the verdict, and returns the path that `mesh why` expects the call to take."""
    agent = federation.world.api(federation.hosts["dc1"], token=federation.tokens[call.caller])
    report = agent.get("/v1/internal/mesh/why", source=call.caller, destination=call.destination)
    path = next(path for path in report["Paths"] if path["Role"] == "used")
    _expect(report, path["Verdict"], verdict)
    # The whole report also covers other requests, and the failover in case that there is no direct route.
    if call.case.feature != "router" and not (call.case.fails_over and call.case.mode == "none"):
        _expect(report, report["Verdict"], verdict)
    return path


def _causes(path: Any) -> set[str]:
    """Without gateways, `mesh why` cannot know whether the network has a route."""
    return {hop["Cause"] for hop in path["Hops"]} - {"", "gateways-unused"}


def test_a_busy_grpc_stream_lasts_longer_than_envoys_15_s(federation: Federation) -> None:
    cases = [
        Case("service", "sidecar", "same-datacenter", "proxy-defaults", "grpc", "plain"),
        Case("service", "external", "local", "proxy-defaults", "http2", "router"),
        Case("ingress", "sidecar", "local", "proxy-defaults", "grpc", "splitter"),
    ]
    with Deployment(federation, Batch(cases, "local", ""), random.Random(1)) as deployment:
        calls = deployment.deploy()
        streams: list[Any] = []
        for call in calls:
            _wait(_arrives, federation, call, "wanted")
        for call in calls:
            channel = deployment.enter_context(federation.channel(call.port, call.host))
            streams += [
                channel.unary_stream(f"{PATH}s")(b"16", timeout=limit) for limit in (60, None)
            ]
        assert [len(list(stream)) for stream in streams] == [16] * 6


def test_proxies_start_in_spite_of_their_faulty_entries(federation: Federation) -> None:
    cases = [
        Case(upstream, "external", "local", "proxy-defaults", "http", "plain")
        for upstream in ("service", "ingress")
    ]
    with Deployment(federation, Batch(cases, "local", ""), random.Random(1)) as deployment:
        calls = deployment.deploy()
        federation.restart("web", "ingress", "exit")
        for call in calls:
            _wait(_arrives, federation, call, "wanted")


def test_no_host_keeps_an_ingress_gateway_with_tls_from_working(federation: Federation) -> None:
    roots = federation.mesh.primary.get("/v1/connect/ca/roots")["Roots"]
    context = ssl.create_default_context(cadata=roots[0]["RootCert"])

    def fetch(port: int, host: str, certified: str = "") -> bytes:
        def connect(timeout_s: float) -> socket.socket:
            with socket.create_connection((federation.address, port), timeout_s) as plain:
                return context.wrap_socket(plain, server_hostname=certified or host)

        return Api(connect).request("GET", PATH, headers={"Host": host})[2]

    case = Case("ingress", "sidecar", "same-datacenter", "proxy-defaults", "http", "plain")
    with Deployment(federation, Batch([case], "local", ""), random.Random(1)) as deployment:
        (call,) = deployment.deploy()
        odd = ["db.service.consul", "*.internal", "server.dc1.consul", "*.consul", "bücher.example"]
        listeners = [
            {"Port": port, "Protocol": "http", "Services": [{"Name": call.service, "Hosts": hosts}]}
            for port, hosts in ((21901, odd), (21902, ["shop.example"]))
        ]
        deployment.configure(
            "ingress-gateway", "ingress", Listeners=listeners, TLS={"Enabled": True}
        )
        for is_restarted in (False, True):
            if is_restarted:
                federation.restart("ingress")
            until(lambda: fetch(21902, "shop.example"), accept=equals(b"wanted"))
            until(lambda: fetch(21901, "db.service.consul"), accept=equals(b"wanted"))
            # OpenSSL matches no wildcard that has a single label behind it.
            until(lambda: fetch(21901, "db.internal", "shop.example"), accept=equals(b"wanted"))
        with pytest.raises(ssl.SSLCertVerificationError):
            fetch(21901, "server.dc1.consul")
