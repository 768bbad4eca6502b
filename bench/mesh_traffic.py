"""Calls through two sidecars and two mesh gateways, for `bench.mesh` and `bench.call_cost`.

Four Envoys get their configuration from agents. Four others have the shortest static configuration that
does mutual TLS 1.3 and routes by server name. Both chains proxy TCP to the same application, in turns.
"""

import argparse
import http.client
import json
import re
import statistics
import subprocess
from contextlib import ExitStack, closing
from functools import partial
from typing import Any

from bench.beside import PORT, until
from bench.mesh_support import (
    GRPC_PORT,
    NETWORK,
    Agent,
    federation,
    gateway,
    sidecar,
    spawn,
)
from tests.support.peers import envoy

HOST = f"{NETWORK}.9.1"
APPLICATION_PORT = 8080
MESH_PORT = 9000
LOCAL_PORT = 9001
STATIC_PORT = 9100
SERVER_NAME = "api.dc2"
ENVOY_FLAGS = ("--concurrency", "1", "-l", "error")
type Json = dict[str, Any]


def _typed(kind: str, **fields: object) -> Json:
    config = {"@type": f"type.googleapis.com/envoy.extensions.{kind}", **fields}
    return {"name": kind, "typed_config": config}


def _address(port: int) -> Json:
    return {"address": {"socket_address": {"address": HOST, "port_value": port}}}


def _static(stack: ExitStack, listener: Json, *clusters: Json) -> None:
    config = json.dumps({"static_resources": {"listeners": [listener], "clusters": clusters}})
    spawn(stack, [envoy(), *ENVOY_FLAGS, "--disable-hot-restart", "--config-yaml", config])


def start_application(stack: ExitStack) -> None:
    route = {"match": {"prefix": "/"}, "direct_response": {"status": 200}}
    manager = _typed(
        "filters.network.http_connection_manager.v3.HttpConnectionManager",
        stat_prefix="application",
        route_config={"virtual_hosts": [{"name": "all", "domains": ["*"], "routes": [route]}]},
        http_filters=[_typed("filters.http.router.v3.Router")],
    )
    _static(stack, _address(APPLICATION_PORT) | {"filter_chains": [{"filters": [manager]}]})


def _tls(agent: Agent, service: str, context: str, **fields: object) -> Json:
    leaf = agent.call("GET", f"/v1/agent/connect/ca/leaf/{service}")
    root = agent.call("GET", "/v1/agent/connect/ca/roots")["Roots"][0]["RootCert"]
    certificate = {
        "certificate_chain": {"inline_string": leaf["CertPEM"]},
        "private_key": {"inline_string": leaf["PrivateKeyPEM"]},
    }
    common = {
        "tls_params": {"tls_maximum_protocol_version": "TLSv1_3"},
        "tls_certificates": [certificate],
        "validation_context": {"trusted_ca": {"inline_string": root}},
    }
    kind = f"transport_sockets.tls.v3.{context}"
    return {"transport_socket": _typed(kind, common_tls_context=common, **fields)}


def _start_static(stack: ExitStack, caller: Agent, callee: Agent) -> None:
    calling = _tls(caller, "web", "UpstreamTlsContext", sni=SERVER_NAME)
    accepting = _tls(callee, "api", "DownstreamTlsContext", require_client_certificate=True)
    by_name = {"filter_chain_match": {"server_names": [SERVER_NAME]}}
    proxy = _typed("filters.network.tcp_proxy.v3.TcpProxy", stat_prefix="tcp", cluster="next")
    hops = (({}, calling), (by_name, {}), (by_name, {}), (accepting, {}))
    for port, (inbound, outbound) in enumerate(hops, STATIC_PORT):
        listener = _address(port) | {"filter_chains": [{"filters": [proxy], **inbound}]}
        if inbound is by_name:
            listener["listener_filters"] = [
                _typed("filters.listener.tls_inspector.v3.TlsInspector")
            ]
        endpoint = {"endpoint": _address(APPLICATION_PORT if inbound is accepting else port + 1)}
        assignment = {"cluster_name": "next", "endpoints": [{"lb_endpoints": [endpoint]}]}
        _static(stack, listener, {"name": "next", "load_assignment": assignment, **outbound})


def start_mesh(stack: ExitStack, caller: Agent, callee: Agent) -> None:
    """Starts the proxies. MESH_PORT leads through the gateways, and LOCAL_PORT only through sidecars."""
    local = {"DestinationName": "api", "LocalBindAddress": HOST, "LocalBindPort": LOCAL_PORT}
    remote = local | {
        "Datacenter": "dc2",
        "MeshGateway": {"Mode": "local"},
        "LocalBindPort": MESH_PORT,
    }
    api = sidecar("api", 21001, LocalServiceAddress=HOST, LocalServicePort=APPLICATION_PORT)
    proxies = (
        (caller, sidecar("web", 21000, Upstreams=[local, remote])),
        (caller, api),
        (caller, gateway(caller.host)),
        (callee, gateway(callee.host)),
        (callee, api),
    )
    # Consul's gateway does not route to a sidecar whose service is missing from the catalog.
    callee.register({"Name": "api", "Port": APPLICATION_PORT})
    for admin_port, (agent, proxy) in enumerate(proxies, 19000):
        agent.register(proxy | {"Address": agent.host})
        spawn(stack, [
            *agent.program.command, "connect", "envoy", f"-proxy-id={proxy.get('ID', proxy['Name'])}",
            f"-http-addr={agent.host}:{PORT}", f"-grpc-addr={agent.host}:{GRPC_PORT}",
            f"-admin-bind={HOST}:{admin_port}", f"-envoy-binary={envoy()}",
            "-ignore-envoy-compatibility", "--", *ENVOY_FLAGS,
        ])  # fmt: skip


def responds(port: int) -> bool:
    with closing(http.client.HTTPConnection(HOST, port, timeout=2)) as connection:
        try:
            connection.request("GET", "/")
            return connection.getresponse().status == 200
        except OSError:
            return False


def _wrk(port: int, connections: int, *flags: str) -> str:
    command = [
        "wrk",
        "-t1",
        f"-c{connections}",
        "-d1",
        "--latency",
        *flags,
        f"http://{HOST}:{port}/",
    ]
    output = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    if "Non-2xx" in output or "Socket errors" in output:
        raise SystemExit(f"requests have failed: {output}")
    if " 0 requests in" in output:
        raise SystemExit(f"no request was completed; is the machine overloaded? {output}")
    return output


def measure_port(port: int) -> dict[str, float]:
    """Loads a port for three seconds. Returns figures by label, or raises SystemExit if a call fails."""
    rate = re.findall(r"Requests/sec:\s+([\d.]+)", _wrk(port, 32))[0]
    figures = {"requests a second, 32 connections": float(rate)}
    for percent, value, unit in re.findall(r" (50|99)%\s+([\d.]+)(\w+)", _wrk(port, 1)):
        factor = {"us": 1, "ms": 1e3, "s": 1e6}[unit]
        figures[f"p{percent} of one connection, microseconds"] = float(value) * factor
    rate = re.findall(r"Requests/sec:\s+([\d.]+)", _wrk(port, 4, "-H", "Connection: close"))[0]
    return figures | {"requests a second, each on a new connection": float(rate)}


def traffic(stack: ExitStack, options: argparse.Namespace) -> None:
    """Prints the medians of both chains over the rounds, and the median of their ratios."""
    caller, callee = (datacenter.client for datacenter in federation(stack, 1, 1))
    start_application(stack)
    start_mesh(stack, caller, callee)
    _start_static(stack, caller, callee)
    for port in (MESH_PORT, STATIC_PORT):
        until(partial(responds, port), f"a call through port {port} succeeds")
    rounds = [(measure_port(MESH_PORT), measure_port(STATIC_PORT)) for _ in range(options.rounds)]
    print(f"{'two sidecars and two gateways':44}{'ours':>11}{'static':>11}{'ratio':>11}")
    for label in rounds[0][0]:
        rows = [
            (mesh[label], static[label], mesh[label] / static[label]) for mesh, static in rounds
        ]
        medians = map(statistics.median, zip(*rows, strict=True))
        print(f"{label:44}" + "".join(f"{median:11.2f}" for median in medians))
