"""Continuous calls through real sidecars, for tests in which datacenters change their roles."""

import contextlib
import http.client
import itertools
import json
import threading
import time
import uuid
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from proconsul.dev.mesh import Instance, Mesh, upstream
from proconsul.dev.waiting import until
from proconsul.pki.certificates import authorities_of, facts_of
from proconsul.testing.worlds import Host, NetnsNetwork, World
from tests.e2e.e2e_support import command, settles

CALL_INTERVAL_S = 0.1
type Route = tuple[Instance, str]


class CallingMesh(Mesh):
    """Each datacenter has a service `in-<datacenter>` on a client agent, which calls all of them."""

    def __init__(self, world: World) -> None:
        super().__init__(world, check_interval="3s")
        self.secrets: dict[str, str] = {}
        self.instances: dict[str, Instance] = {}

    def start(self, *datacenters: str) -> None:
        """Starts the services, and waits until they reach each other."""
        self.intention("*", "*", "allow")
        for name in datacenters:
            self.instances[name] = self.caller(name, f"in-{name}", datacenters)
        self.all_reach(*datacenters)

    def caller(self, datacenter: str, name: str, called: Iterable[str]) -> Instance:
        upstreams = [upstream(f"in-{there}", there, mode="local") for there in called]
        return self.service(self.world.gateways(datacenter)[0], name, *upstreams)

    def token(self, *services: str) -> str:
        """Creates a token in `primary`. The same service always gets the same secret."""
        secret = self.secrets.setdefault(services[0], str(uuid.uuid4()))
        token = {"SecretID": secret, "ServiceIdentities": [{"ServiceName": s} for s in services]}
        until(lambda: self.primary.put("/v1/acl/token", token), "a token is created")
        return secret

    def routes(self, *datacenters: str) -> list[Route]:
        pairs = itertools.product(datacenters, repeat=2)
        return [(self.instances[here], f"in-{there}") for here, there in pairs]

    def all_reach(self, *datacenters: str) -> None:
        for caller, called in self.routes(*datacenters):
            caller.reaches(called, called)

    def new_sidecar_works(self, datacenter: str, *called: str) -> None:
        """Creates a token through a client of the datacenter, and calls with a new service there."""
        self.primary = self.world.api(self.world.gateways(datacenter)[0])
        caller = self.caller(datacenter, f"new-{self.port()}", called)
        for there in called:
            caller.reaches(f"in-{there}", f"in-{there}")
        self.remove(caller)

    def active_root(self, datacenter: str) -> str:
        """Returns the key ID of the active root."""
        api = self.world.api(self.world.gateways(datacenter)[0])
        roots = until(lambda: api.get("/v1/connect/ca/roots"), "the roots are read")["Roots"]
        return facts_of(next(root["RootCert"] for root in roots if root["Active"])).subject_key_id

    def leaves_follow(self, primary: str, *datacenters: str) -> None:
        """Waits until the Envoys of the datacenters have certificates under the primary's active root."""
        for name in datacenters:

            def has_new_leaf(instance: Instance = self.instances[name]) -> None:
                api = self.world.api(instance.host, token=self.secrets[instance.name])
                chain = api.get(f"/v1/agent/connect/ca/leaf/{instance.name}")["CertPEM"]
                assert self.active_root(primary) in authorities_of(chain), instance.name
                secrets = instance.admin.api.get("/config_dump", resource="dynamic_active_secrets")
                assert json.dumps(chain) in json.dumps(secrets), instance.name

            settles(has_new_leaf)

    @contextlib.contextmanager
    def losing_no_call(self, routes: list[Route], *, holding: bool = True) -> Iterator[None]:
        """Calls on every route in the block, on new connections and with `holding` on one that stays open."""
        stop = threading.Event()
        lost: list[str] = []
        counter = itertools.count()

        def keep_calling(caller: Instance, called: str) -> None:
            address = ("127.0.0.1", caller.upstream_ports[called])
            with contextlib.closing(http.client.HTTPConnection(*address)) as held:
                held.sock = self.world.network.connect(caller.host, address, 10)
                while not stop.wait(CALL_INTERVAL_S):
                    next(counter)
                    try:
                        caller.call(called)
                    except OSError as error:
                        lost.append(f"{time.strftime('%T')} {caller.id} to {called}: {error!r}")
                    if holding:
                        held.request("GET", "/")
                        assert json.load(held.getresponse())["name"] == called

        with ThreadPoolExecutor(len(routes)) as pool:
            callers = [pool.submit(keep_calling, *route) for route in routes]
            try:
                yield
                time.sleep(1)  # the final state gets calls, too
            finally:
                stop.set()
                print(f"[measured] {len(lost)} of {next(counter)} new connections failed")
        assert not lost, "\n".join(lost)
        for caller in callers:
            caller.result()


def promote(world: World, datacenter: str, *flags: str) -> None:
    """Runs the command on a client agent of the datacenter."""
    assert world.spec.acl is not None
    arguments = ("federation", "promote", f"-token={world.spec.acl.master}", *flags, datacenter)
    status, output = command(world, world.gateways(datacenter)[0], *arguments)
    assert status == 0, output


def hosts_of(world: World, datacenter: str) -> list[Host]:
    return [host for host in world.hosts if host.datacenter.name == datacenter]


def restart_with(world: World, host: Host, **settings: object) -> None:
    """Edits the configuration file of an agent, and restarts it. Envoys keep running."""
    path = world.directory / host.label / "agent.json"
    world.agent(host).kill()
    path.write_text(json.dumps(json.loads(path.read_text()) | settings))
    world.agent(host).start()


def edit_primary(world: World, datacenter: str, primary: str) -> None:
    """Carries out the manual procedure in one datacenter: first its servers, then its clients."""
    gateways = [f"{host.wan}:8443" for host in world.gateways(primary) if datacenter != primary]
    assert isinstance(world.network, NetnsNetwork)
    if datacenter != primary:
        world.network.let_servers_reach(datacenter, world.gateways(primary))
    for host in hosts_of(world, datacenter):
        of_server = {"primary_gateways": gateways} if host.is_server else {}
        restart_with(world, host, primary_datacenter=primary, **of_server)
        until(partial(world.api(host).get, "/v1/connect/ca/roots"), f"{host.label} is back")
