"""Attacks with the tokens of a service and of a gateway, on machines that `setup` has made."""

import json
import re
import shlex
from collections.abc import Iterator
from typing import Any

import pytest

from tests.e2e.typed_machines import Machine, some_machines, until_seen
from tests.support import peers
from tests.support.audit_support import find_events

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.timeout(300), pytest.mark.ci]

SETTINGS = {
    "audit": {"enabled": True, "sink": {"file": {"path": "audit.json"}}},
    "http_config": {"allow_write_http_from": ["127.0.0.0/8"]},
}
ADMIN_SOCKET = "data/sockets/proconsul-admin-mesh-gateway.sock"
BY_SOCKET = f"curl -s --unix-socket {ADMIN_SOCKET} localhost"
REFUSED = "admin interface, of which only"
APPLICATION = """
import http.server as h
class Handler(h.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(302)
        self.send_header("Location", "http://localhost:19443/config_dump")
        self.end_headers()
        self.wfile.write(f"host={self.headers['Host']}".encode())
h.ThreadingHTTPServer(("", 19999), Handler).serve_forever()
"""


def curl(path: str, body: Any = None, token: str = "$ROOT") -> str:
    data = "" if body is None else f"-X PUT -d {shlex.quote(json.dumps(body))}"
    return f"curl -s --fail-with-body -H X-Consul-Token:{token} {data} 'localhost:8500/v1/{path}'"


def set_up(machine: Machine, options: str = "", envoy_options: str = "") -> None:
    printed = machine.types(
        f"proconsul setup -dir . -node s1 -role server,gateway -address {machine.address} {options}"
    )
    (machine.directory / "config/local.json").write_text(json.dumps(SETTINGS))
    agent, gateway = re.findall(r"(?m)^ +(\S+ (?:agent|connect envoy) .*)", printed)
    machine.types(f"{agent} > agent.log 2>&1 &")
    machine.types(f"{gateway} {envoy_options} -- --concurrency 1 > gateway.log 2>&1 &")


def start_envoy(machine: Machine, admin_port: int, options: str) -> None:
    machine.types(
        f"proconsul connect envoy {options} -admin-bind localhost:{admin_port}"
        f" -- --concurrency 1 > envoy{admin_port}.log 2>&1 &"
    )
    until_seen(machine, f"curl -s localhost:{admin_port}/ready", "LIVE")


@pytest.fixture(scope="module")
def machines(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Machine]]:
    """dc1 and dc2 have one machine each, both named s1. `$WEB` is the token of a service in dc1."""
    peers.namespaces()
    directory = tmp_path_factory.mktemp("longer-than-the-address-of-a-socket" * 3)
    with some_machines(directory, (1, 2)) as (first, second):
        # The attacks need an admin port, like that of an Envoy that was started by hand.
        set_up(first, envoy_options="-admin-bind localhost:19443")
        until_seen(first, "curl -s localhost:19443/ready", "LIVE")
        first.types("ROOT=$(cat config/tokens/management)")
        invited = until_seen(first, "proconsul federation invite -token $ROOT dc2", "proconsul1_")
        set_up(second, "-join - <<< " + re.findall(r"proconsul1_\S+", invited)[0])
        until_seen(second, f"{BY_SOCKET}/ready", "LIVE")
        token = first.types(curl("acl/token", {"ServiceIdentities": [{"ServiceName": "web"}]}))
        first.types(f"WEB={json.loads(token)['SecretID']}")
        first.types(f"python -c {shlex.quote(APPLICATION)} > application.log 2>&1 &")
        until_seen(first, "curl -s localhost:19999", "host=")
        yield [first, second]


def test_the_printed_gateway_has_no_port_but_its_public_one(machines: list[Machine]) -> None:
    second = machines[1]
    assert set(re.findall(r":(\d+) ", second.types("ss -Hltnp | grep envoy"))) == {"8443"}
    assert "/proconsul-grpc.sock::cx_active::1" in second.types(f"{BY_SOCKET}/clusters")
    assert second.types(f"stat -c %a data/sockets {ADMIN_SOCKET}").split() == ["700", "600"]


def test_the_gateway_token_of_dc2_changes_nothing_in_dc1(machines: list[Machine]) -> None:
    first, second = machines
    token = second.types("cat config/tokens/gateway")
    gateway = {"Kind": "mesh-gateway", "Port": 1}
    until_seen(second, curl("catalog/service/mesh-gateway?dc=dc1", token=token), "8443")
    node = {"Datacenter": "dc1", "Node": "s1", "SkipNodeUpdate": True}
    for machine, path, body in (
        (second, "catalog/register", {**node, "Service": {**gateway, "Service": "mesh-gateway"}}),
        (
            second,
            "catalog/deregister",
            {"Datacenter": "dc1", "Node": "s1", "ServiceID": "mesh-gateway"},
        ),
        (second, "config", {"Kind": "service-defaults", "Name": "mesh-gateway"}),
        (second, "agent/connect/ca/leaf/mesh-gateway", None),
        (first, "agent/service/register", {**gateway, "Name": "mesh-gateway"}),
        (first, "agent/service/deregister/mesh-gateway", {}),
        (first, "agent/service/maintenance/mesh-gateway?enable=true", {}),
    ):
        assert "Permission denied" in machine.tries(curl(path, body, token))[0], path


def test_a_service_token_does_not_open_the_gateways_machine(machines: list[Machine]) -> None:
    first = machines[0]
    own = machines[0].address
    local = ("127.0.0.1", "localhost", "::ffff:127.0.0.1", "0x7f.1", "::1", "169.254.169.254")
    targets = [*((host, 19999) for host in local), (own, 8300), (own, 8443), (own, 19999)]
    for number, (host, port) in enumerate(targets):
        service = {"ID": f"w{number}", "Name": "web", "Address": host, "Port": port}
        first.types(
            curl("agent/service/register", {**service, "Connect": {"Native": True}}, "$WEB")
        )
    listed = until_seen(first, "curl -s localhost:19443/clusters", f"{own}:19999")
    reached = set(re.findall(r"(?m)^web\.\S+?::(\S+)::cx_active", listed))
    assert reached - {f"{own}:21000"} == {f"{own}:19999"}
    until_seen(first, "cat agent.log", "127.0.0.1:19999 of web is left out")


def test_a_local_service_of_the_configuration_works_behind_gateways(
    machines: list[Machine],
) -> None:
    first, second = machines
    service = {
        "name": "db",
        "address": "localhost",
        "port": 19999,
        "token": first.types("echo $ROOT"),
    }
    (first.directory / "config/db.json").write_text(json.dumps({"service": service}))
    first.types(curl("agent/reload", {}))
    behind = {"Services": [{"Name": "db"}]}
    for kind, name, fields in (
        ("service-defaults", "db", {"Protocol": "http"}),
        ("service-intentions", "db", {"Sources": [{"Name": "in", "Action": "allow"}]}),
        ("terminating-gateway", "out", behind),
        ("ingress-gateway", "in", {"Listeners": [{"Port": 8080, "Protocol": "http", **behind}]}),
    ):
        first.types(curl("config", {"Kind": kind, "Name": name, **fields}))
    for port, options in ((7001, "terminating -service out"), (7002, "ingress -service in")):
        address = f"{first.address}:{port + 100}"
        start_envoy(first, port, f"-gateway {options} -register -address {address} -token $ROOT")
    until_seen(second, f"curl -s -H Host:db.ingress.consul {first.address}:8080", "host=localhost")


def test_no_check_or_sidecar_reaches_an_admin_interface(machines: list[Machine]) -> None:
    first, second = machines
    exposed = ((19443, "/config_dump"), (7000, "/config_dump"), (19443, "/ready"), (19999, "/"))
    paths = [
        {"LocalPathPort": port, "Path": path, "ListenerPort": 9000 + number}
        for number, (port, path) in enumerate(exposed)
    ]
    sidecar = {"SidecarService": {"Proxy": {"Expose": {"Paths": paths}}}}
    first.types(
        curl("agent/service/register", {"Name": "web", "Port": 19443, "Connect": sidecar}, "$WEB")
    )
    start_envoy(first, 7000, "-sidecar-for web -token $WEB")
    for port, wanted in ((9002, "LIVE"), (9003, "host="), (9000, "^000$"), (9001, "^000$")):
        url = f"{first.address}:{port}{exposed[port - 9000][1]}"
        until_seen(second, f"curl -sm2 -w '%{{http_code}}' {url}", wanted)
    assert "local_app::127" not in first.types("curl -s localhost:7000/clusters")

    hosts = ("127.0.0.1", "localhost", "0.0.0.0", "2130706433", "[::ffff:127.0.0.1]")
    checks = [
        *(("GET", f"{host}:19443/config_dump", REFUSED) for host in hosts),
        ("POST", "localhost:19443/quitquitquit", REFUSED),
        ("GET", "localhost:19443/ready/../config_dump", REFUSED),
        ("GET", "localhost:7000/certs", REFUSED),
        ("GET", "localhost:19999/redirects", f"19443/config_dump.*{REFUSED}"),
        ("GET", "localhost:19443/ready", "LIVE"),
    ]
    for number, (method, url, _) in enumerate(checks):
        check = {"Name": f"c{number}", "ServiceID": "web", "Method": method, "Interval": "1s"}
        first.types(curl("agent/check/register", {**check, "HTTP": f"http://{url}"}, "$WEB"))
    for number, (*_, wanted) in enumerate(checks):
        until_seen(first, curl(f"agent/checks?filter=Name==c{number}", token="$WEB"), wanted)


def test_the_admin_interface_does_not_show_the_token(machines: list[Machine]) -> None:
    shown = machines[0].types("curl -s localhost:19443/{config_dump,server_info}")
    assert "x-consul-token" in shown
    assert machines[0].types("cat config/tokens/gateway") not in shown


def test_every_read_of_a_secret_is_audited(machines: list[Machine]) -> None:
    first = machines[0]
    web = json.loads(first.types(curl("acl/token/self", token="$WEB")))
    query = {"Name": "q", "Token": web["SecretID"], "Service": {"Service": "web"}}
    query_id = json.loads(first.types(f"{curl('query', query)} -X POST"))["ID"]
    paths = (
        "acl/tokens", "acl/tokens?stale&cached", f"acl/token/{web['AccessorID']}", "acl/list", "query",
        "query?stale", f"query/{query_id}", "query/q/explain", "operator/keyring", "snapshot",
    )  # fmt: skip
    for number, path in enumerate(paths):
        first.types(f"for _ in 1 2 3 4; do {curl(path)} -A reader{number} -o /dev/null; done")
        until_seen(first, f"grep -c reader{number} audit.json", "^4$", 10)
    log = first.directory / "audit.json"
    assert find_events(log, type="HTTPEvent", object={"secrets_of": [web["AccessorID"]]})
    assert find_events(log, type="RPCEvent", object={"rpc": "Replication.Changes"})
    assert web["SecretID"] not in log.read_text()
