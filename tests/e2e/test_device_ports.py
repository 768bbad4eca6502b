"""The ports of a device, with real Envoys, mutual TLS and ACLs, behind gateways of the previous release."""

import itertools
import socket
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

from proconsul.dev import proof
from proconsul.dev.mesh import WAIT_TIMEOUT_S, Json, Mesh, upstream
from proconsul.dev.spec import AclSpec, DatacenterSpec, Host, WorldSpec
from proconsul.dev.waiting import equals, until
from proconsul.testing import binaries
from proconsul.testing.worlds import Worlds
from tests.e2e.mesh_cases import CENTRAL
from tests.support.previous_build import extract_previous

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.nightly, pytest.mark.timeout(900)]

DEVICE = """
import socket, sys, threading
def serve(connection, port):
    with connection:
        while data := connection.recv(9999):
            print("called", port, flush=True)
            connection.sendall(b"HTTP/1.1 200 OK\\r\\nContent-Length: 4\\r\\n\\r\\n%d" % port)
def listen(port):
    listener = socket.create_server(("127.0.0.1", port))
    while True:
        connection = listener.accept()[0]
        print("accepted", port, flush=True)
        threading.Thread(target=serve, args=(connection, port)).start()
for port in range(7000, 7100):
    threading.Thread(target=listen, args=(port,)).start()
"""
"""Each of its ports responds to anything with its own number, and logs its connections."""
REQUEST = b"GET /status HTTP/1.1\r\nHost: device\r\n\r\n"


class Factory:
    """Callers in `hub`, and devices in `factory`. The gateways and the host `old` are not upgraded."""

    def __init__(self, mesh: Mesh, previous: Path) -> None:
        self.mesh = mesh
        self.world = world = mesh.world
        (self.desk,) = world.clients("hub")
        self.box, self.old = world.clients("factory")
        self.previous = [
            "env",
            f"PYTHONPATH={previous}",
            sys.executable,
            "-m",
            "proconsul.cli.main",
        ]
        self._source = previous
        for host in (*world.gateways(), self.old):
            self.restart_agent(host, is_previous=True)
        for host in world.gateways():
            world.envoy(host).kill()
            world.start_envoy(host)
        self.devices = {
            host.label: world.run(host, "devices", [sys.executable, "-c", DEVICE])
            for host in (self.box, self.old)
        }
        self._sidecars: dict[str, tuple[int, str]] = {}

    def restart_agent(self, host: Host, *, is_previous: bool) -> None:
        agent = self.world.agent(host)
        agent.kill()
        prefix = ["env", f"PYTHONPATH={self._source}"]
        argv = agent.argv[len(prefix) :] if agent.argv[: len(prefix)] == prefix else agent.argv
        agent.argv = [*prefix, *argv] if is_previous else argv
        self.world.start_agent(host)

    def device(self, name: str, *ports: int | str, host: Host | None = None, **config: str) -> None:
        """Adds a device or changes its ports. Without further ones, it has the registration of 0.5.0."""
        further = {"external_further_ports": list(ports[1:])} if ports[1:] else {}
        self.service(
            name, int(ports[0]), host, **{"external_host": "127.0.0.1", **further, **config}
        )

    def service(self, name: str, port: int, host: Host | None = None, **config: object) -> None:
        host = host or self.box
        is_new = name not in self._sidecars
        if is_new:
            self._sidecars[name] = self.mesh.port(), self.mesh.token(name)
        public, token = self._sidecars[name]
        sidecar = {"Port": public, "Proxy": {"Config": config}, "Checks": [_PASSING]}
        definition = {"Name": name, "Port": port, "Connect": {"SidecarService": sidecar}}
        self.mesh.register(host, definition, token)
        if is_new:
            self.mesh.envoy(host, name, f"-sidecar-for={name}", token=token)

    def caller(self, name: str, *targets: tuple[str, int]) -> dict[tuple[str, int], int]:
        """Starts a sidecar, and returns its local port for each service and port in the factory."""
        local = {target: self.mesh.port() for target in targets}
        upstreams = (
            {**upstream(service, "factory", "local"), "DevicePort": port, "LocalBindPort": bound}
            for (service, port), bound in local.items()
        )
        self.mesh.service(self.desk, name, *upstreams)
        return local

    def allow(self, name: str, **sources: Json) -> None:
        rows = [{"Name": source, **rule} for source, rule in sources.items()]
        self.mesh.configure("service-intentions", name, Sources=rows)

    def connect(self, local: int) -> socket.socket:
        return until(lambda: self.world.network.connect(self.desk, ("127.0.0.1", local), 30))

    def call(self, local: int) -> int | None:
        with self.connect(local) as connection:
            return responder(connection)

    def reaches(self, local: int, port: int | None) -> None:
        until(lambda: [self.call(local)], f"{local} leads to {port}", 60, accept=equals([port]))

    def command(self, *words: str, program: Sequence[str] = ()) -> str:
        """Runs a command at the desk with `REQUEST` as its input, and returns all output."""
        argv = [*(program or self.world.programs.proconsul()), *words]
        done = subprocess.run(
            self.world.network.command(self.desk, ["env", *self.environment, *argv]),
            input=REQUEST,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            check=False,
        )
        return done.stdout.decode()

    @property
    def environment(self) -> list[str]:
        assert self.world.spec.acl
        return [f"CONSUL_HTTP_TOKEN={self.world.spec.acl.master}"]

    def dial(self, caller: str, target: str) -> str:
        return self.command("connect", "dial", "-service", caller, target)

    def log(self, host: Host) -> list[str]:
        return self.devices[host.label].log.read_text().splitlines()


_PASSING = {"Name": "always", "TTL": "1h", "Status": "passing"}
ALLOW = {"Action": "allow"}
ONE_PATH = {"Permissions": [{"Action": "allow", "HTTP": {"PathPrefix": "/status"}}]}


def responder(connection: socket.socket) -> int | None:
    """Returns the port that responds on a connection, or None if none does."""
    received = b""
    with suppress(ConnectionError):
        connection.sendall(REQUEST)
        while len(received.partition(b"\r\n\r\n")[2]) < 4 and (data := connection.recv(9999)):
            received += data
    return int(received[-4:]) if received.startswith(b"HTTP/1.1 200") else None


def is_closed(connection: socket.socket) -> bool:
    """Waits for the end of a silent connection."""
    with suppress(ConnectionError):
        return connection.recv(1) == b""
    return True


@pytest.fixture(scope="module")
def factory(worlds: Worlds, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Factory]:
    previous = extract_previous(tmp_path_factory.mktemp("previous"))
    sites = DatacenterSpec("hub", clients=1), DatacenterSpec("factory", clients=2)
    with worlds(WorldSpec(sites, acl=AclSpec(), agent_config=CENTRAL)) as world:
        proof.ready(world, 3 * WAIT_TIMEOUT_S)
        factory = Factory(Mesh(world), previous)
        proof.ready(world, 3 * WAIT_TIMEOUT_S)
        factory.caller("idle")  # A gateway admits only the machines that have a sidecar.
        yield factory


def test_each_named_port_is_reached_and_a_change_ends_only_its_own_connections(
    factory: Factory,
) -> None:
    factory.device("hmi", 7000, "7001-7063")
    factory.allow("hmi", scada=ALLOW, audit=ALLOW)
    scada = factory.caller("scada", *(("hmi", port) for port in (0, 7000, 7001, 7063, 7064)))
    audit = factory.caller("audit", ("hmi", 7001))
    for port in (0, 7000, 7001, 7063):
        factory.reaches(scada["hmi", port], port or 7000)
    factory.reaches(audit["hmi", 7001], 7001)
    assert factory.call(scada["hmi", 7064]) is None
    assert factory.dial("scada", "hmi.factory/7002").endswith("7002")
    assert "no port 7064, but 7000-7063" in factory.dial("scada", "hmi.factory/7064")
    assert "no intention allows" in factory.dial("stranger", "hmi.factory/7002")
    assert "accepted 7064" not in factory.log(factory.box)

    with ExitStack() as stack:
        held = {
            port: stack.enter_context(factory.connect(scada["hmi", port]))
            for port in (0, 7000, 7001, 7063)
        }
        of_audit = stack.enter_context(factory.connect(audit["hmi", 7001]))
        assert all(map(responder, (of_audit, *held.values())))

        factory.allow("hmi", scada=ALLOW)
        assert is_closed(of_audit)
        factory.device("hmi", 7000, 7001, 7064)
        assert is_closed(held.pop(7063))
        assert factory.call(scada["hmi", 7063]) is None
        factory.reaches(scada["hmi", 7064], 7064)
        assert [responder(row) for row in held.values()] == [7000, 7000, 7001]

        factory.device("hmi", 7005, 7001)
        assert is_closed(held[0])
        assert is_closed(held[7000])
        assert factory.call(scada["hmi", 7000]) is None
        factory.reaches(scada["hmi", 0], 7005)
        assert responder(held[7001]) == 7001

        factory.device("hmi", 7000)
        assert is_closed(held[7001])
        factory.reaches(scada["hmi", 7000], 7000)


def test_a_caller_with_rules_for_requests_gets_only_the_first_port(factory: Factory) -> None:
    factory.mesh.configure("service-defaults", "panel", Protocol="http")
    factory.device("panel", 7070, 7071)
    factory.allow("panel", viewer=ALLOW)
    viewer = factory.caller("viewer", ("panel", 0), ("panel", 7070), ("panel", 7071))
    for port in (0, 7070, 7071):
        factory.reaches(viewer["panel", port], port or 7070)
    why = ("mesh", "why", "viewer", "panel.factory/7071")
    check = ("intention", "check", "-port", "7071", "viewer", "dc:factory/panel")
    assert "panel has the port 7071" in factory.command(*why)
    assert factory.command(*check) == "Allowed\n"

    with factory.connect(viewer["panel", 7071]) as held:
        assert responder(held) == 7071
        factory.allow("panel", viewer=ONE_PATH)
        assert is_closed(held)
    assert [factory.call(viewer["panel", port]) for port in (0, 7070, 7071)] == [7070, 7070, None]
    assert "first-port-only" in factory.command(*why)
    assert factory.command(*check) == "Denied\n"
    assert "only its first port" in factory.dial("viewer", "panel.factory/7071")
    assert factory.dial("viewer", "panel.factory/7070").endswith("7070")

    factory.allow("panel", viewer=ALLOW)
    factory.reaches(viewer["panel", 7071], 7071)
    script = {"Listener": "inbound", "Script": "function envoy_on_request(call) end"}
    guard = {"Name": "builtin/lua", "Required": True, "Arguments": script}
    with factory.connect(viewer["panel", 7071]) as held:
        assert responder(held) == 7071
        factory.mesh.configure(
            "service-defaults", "panel", Protocol="http", EnvoyExtensions=[guard]
        )
        assert is_closed(held)
    assert factory.call(viewer["panel", 7071]) is None
    factory.reaches(viewer["panel", 7070], 7070)
    assert "has an authorizer" in factory.command(*why)
    assert factory.command(*check) == "Denied\n"


def test_a_proxy_that_knows_no_ports_leads_a_named_port_nowhere(factory: Factory) -> None:
    world = factory.world
    factory.device("old-device", 7080, 7081, host=factory.old)
    factory.service("sidecar", 7082)
    programs = {
        "old-builtin": (factory.previous, 7083),
        "builtin": (world.programs.proconsul(), 7084),
        "consul": ([binaries.consul()], 7085),
    }
    for name, (program, port) in programs.items():
        addresses = (
            f"-service-addr 127.0.0.1:{port} -listen {factory.old.lan}:{factory.mesh.port()}"
        )
        argv = [*program, "connect", "proxy", "-service", name, "-register", *addresses.split()]
        world.run(factory.old, name, ["env", *factory.environment, *argv])
    factory.mesh.configure("service-resolver", "alias", Redirect={"Service": "sidecar"})
    factory.mesh.configure("service-resolver", "absent", Failover={"*": {"Service": "sidecar"}})
    first_ports = {"old-device": 7080, "sidecar": 7082, "alias": 7082, "absent": 7082}
    first_ports |= {name: port for name, (_, port) in programs.items()}
    for name in first_ports:
        factory.mesh.intention("poller", name, "allow")
    local = factory.caller("poller", *itertools.product(first_ports, (0, 7081)))
    for name, port in first_ports.items():
        factory.reaches(local[name, 0], port)

    def events() -> list[str]:
        """Consul's proxy connects to its application before any handshake."""
        lines = (*factory.log(factory.box), *factory.log(factory.old))
        return [line for line in lines if line != "accepted 7085"]

    before = events()
    for name in first_ports:
        assert factory.call(local[name, 7081]) is None, name
        assert "Cannot reach" in factory.dial("poller", f"{name}.factory/7081"), name
    assert events() == before
    why = factory.command("mesh", "why", "poller", "old-device.factory/7081")
    assert "does not serve the port 7081" in why


def test_the_built_in_proxy_names_a_port_and_the_previous_release_refuses_to(
    factory: Factory,
) -> None:
    factory.device("press", 7090, 7091, 7093, external_host="localhost")
    factory.allow("press", tool=ALLOW)
    ports = {port: factory.mesh.port() for port in (7091, 7092)}
    flags = [f"-upstream=press.factory/{port}:{local}" for port, local in ports.items()]
    argv = [*factory.world.programs.proconsul(), "connect", "proxy", "-service=tool", *flags]
    factory.world.run(factory.desk, "tool", ["env", *factory.environment, *argv])
    factory.reaches(ports[7091], 7091)
    assert factory.call(ports[7092]) is None

    before = factory.log(factory.box)
    dial = ("connect", "dial", "-service=tool", "press.factory/7091")
    assert "200 OK" not in factory.command(*dial, program=factory.previous)
    add = ("services", "add", "tool", "-external", "192.0.2.7:80,5900")
    assert "must look like" in factory.command(*add, program=factory.previous)
    named = {"DestinationName": "press", "LocalBindPort": 7999, "DevicePort": 7091}
    proxy = {"DestinationServiceName": "tool", "Upstreams": [named]}
    sidecar = {"Kind": "connect-proxy", "Name": "tool-proxy", "Port": 7998, "Proxy": proxy}
    with pytest.raises(OSError, match="DevicePort"):
        factory.world.api(factory.old).put("/v1/agent/service/register", sidecar)
    assert factory.log(factory.box) == before


def test_an_upgrade_of_the_agent_gives_a_running_envoy_the_ports_and_ends_no_connection(
    factory: Factory, request: pytest.FixtureRequest
) -> None:
    factory.mesh.configure("service-defaults", "gauge", Protocol="http")
    for name, port in (("meter", 7094), ("gauge", 7096)):
        factory.device(name, port, port + 1, host=factory.old)
        factory.allow(name, logger=ALLOW)
    targets = ("meter", 0), ("gauge", 0), ("meter", 7094), ("meter", 7095), ("gauge", 7097)
    local = factory.caller("logger", *targets, ("gauge", 7095))
    factory.reaches(local["meter", 0], 7094)
    factory.reaches(local["gauge", 0], 7096)
    with factory.connect(local["meter", 0]) as tcp, factory.connect(local["gauge", 0]) as http:
        assert (responder(tcp), responder(http)) == (7094, 7096)
        request.addfinalizer(lambda: factory.restart_agent(factory.old, is_previous=True))
        factory.restart_agent(factory.old, is_previous=False)
        for name, port in targets[2:]:
            factory.reaches(local[name, port], port)
        assert (responder(tcp), responder(http)) == (7094, 7096)
    assert [factory.call(local["gauge", port]) for port in (0, 7095)] == [7096, None]
