"""Two datacenters that only mesh gateways connect, with services that call and watch each other.

Each datacenter has three services with sidecars, whose names end with the datacenter's:

    web, intruder   TCP, on the client. No intention allows calls to them.
    api             HTTP, on the gateway's host. All may call it, except `intruder`, and `web` for /admin.

So a lost intention would let a denied call pass, although the default policy denies. With `LaterFeatures`,
`web` may also call /admin/team if a header contains a word.
"""

import asyncio
import itertools
import json
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from functools import partial
from uuid import uuid4

from proconsul.dev import proof
from proconsul.dev.api import HttpStatusError
from proconsul.dev.envoy_admin import EnvoyAdmin
from proconsul.dev.mesh import Instance, Mesh, call, upstream
from proconsul.dev.netns_network import NetnsNetwork
from proconsul.dev.spec import (
    GRPC_PORT,
    HTTP_PORT,
    AclSpec,
    DatacenterSpec,
    Host,
    Software,
    WorldSpec,
)
from proconsul.dev.waiting import until
from proconsul.dev.world import World
from tests.current.later_features import TEAM_PERMISSIONS, LaterFeatures
from tests.e2e.e2e_support import gateways_pass, settles
from tests.e2e.migration_load import DNS_PORT, SERVICE, Applications, successful
from tests.support.traffic import Traffic

DATACENTERS = ("dc1", "dc2")
BEAT_S = 0.5
WATCH_S = 300
"""Longer than any wait of the tests, so that a watcher that misses a change fails them."""
_CONFIG = {
    "retry_interval_wan": "1s",
    "performance": {"leave_drain_time": "1s"},
    "autopilot": {"server_stabilization_time": "1s"},
    "ports": {"http": HTTP_PORT, "grpc": GRPC_PORT, "grpc_tls": -1, "dns": DNS_PORT},
}
_APPLICATION_RULES = f"""
key_prefix "app/" {{ policy = "write" }}
node_prefix "" {{ policy = "read" }}
service "{SERVICE}" {{ policy = "write" }}
"""


def federation_spec(primary: Software, secondary: Software, primary_servers: int = 1) -> WorldSpec:
    """Returns a world with TLS, gossip encryption, default deny, and default timeouts."""
    datacenters = (
        DatacenterSpec("dc1", primary_servers, software=primary, clients=1),
        DatacenterSpec("dc2", software=secondary, clients=1),
    )
    acl = AclSpec(open_reads=True, gateway=str(uuid4()))
    return WorldSpec(datacenters, log_level="INFO", acl=acl, agent_config=_CONFIG)


@dataclass(slots=True)
class Watcher:
    """A loop of blocking health queries, and the last result that it saw."""

    host: Host
    datacenter: str
    option: str
    index: int = 0
    revision: int = 0

    def __str__(self) -> str:
        return f"{self.host.label} watch in {self.datacenter} {self.option}".strip()


class MeshedFederation:
    """Starts the services in a world of `federation_spec`. The caller starts and closes `load`."""

    def __init__(self, world: World, *, uses_later_features: bool = False) -> None:
        """With `uses_later_features`, the primary must run Consul, and gets those that it has."""
        assert isinstance(world.network, NetnsNetwork)
        proof.whole(world)
        self.world = world
        self.mesh = Mesh(world, check_interval="3s")
        self._revision = 0
        self._token = self._create_token()
        self._traffic = Traffic(world.network, self._token)
        self.version: str = self.mesh.primary.get("/v1/agent/self")["Config"]["Version"]
        """That of the primary's first program."""
        is_later = uses_later_features and not self.version.startswith("1.16.")
        self.later = LaterFeatures(world) if is_later else None
        self._calls: list[Callable[[], None]] = []
        self.instances = {instance.name: instance for instance in self._start_services()}
        gateways_pass(world)
        self._change_watched_service()
        settles(self._watched_service_is_registered)
        self.load = Applications(world, self._token, BEAT_S)
        self._watchers = [
            Watcher(*values)
            for values in itertools.product(world.clients(), DATACENTERS, ("", "stale", "cached"))
        ]
        for watcher in self._watchers:
            self.load.add(str(watcher), partial(self._watch, watcher))
        for here, there in itertools.product(DATACENTERS, repeat=2):
            self.instances[f"web-{here}"].reaches(f"api-{there}", f"api-{there}")
            self._add_call(f"web-{here}", f"api-{there}", "/", allowed=True)
            self._add_call(f"web-{here}", f"api-{there}", "/admin", allowed=False)
            self._add_call(f"intruder-{here}", f"api-{there}", "/", allowed=False)
            for team in ("light blue", "red") if self.later else ():
                call_api = partial(self._add_call, f"web-{here}", f"api-{there}", "/admin/team")
                call_api({"x-team": team}, allowed=team != "red")
            if here != there:
                self._add_call(f"intruder-{here}", f"web-{there}", "/", allowed=False)

    def check_progress(self) -> None:
        """Waits until every kind of request succeeds again, and every watcher sees a new change."""
        before = {name: seen.answered for name, seen in self.load.seen.items()}
        self._change_watched_service()

        def all_requests_succeed() -> None:
            behind = [str(w) for w in self._watchers if w.revision != self._revision]
            behind += [
                name for name, seen in self.load.seen.items() if seen.answered == before[name]
            ]
            assert not behind, str({name: dict(self.load.seen[name].errors) for name in behind})

        settles(all_requests_succeed)
        assert self.load.wrong == []

    def check_calls(self) -> None:
        """Waits until each call of `load` is allowed or denied as it should be. `load` need not run."""
        for make_call in self._calls:
            until(make_call, "a call gets its response")
        assert self.load.wrong == []

    def check_intentions_change(self) -> None:
        """Allows a call between the datacenters in each direction, and revokes it."""
        for here, there in itertools.permutations(DATACENTERS):
            caller = self.instances[f"web-{here}"]
            destination = f"web-{there}"
            api = self.world.api(caller.host)
            path = f"/v1/connect/intentions/exact?source={caller.name}&destination={destination}"
            until(partial(api.put, path, {"Action": "allow"}), "the intention is written")
            caller.reaches(destination, destination)
            until(partial(api.delete, path), "the intention is deleted")
            caller.is_refused(destination)

    def check_envoys_follow(self, datacenter: str) -> None:
        """Waits until the gateway learns a new service, and all Envoys accept what their agents send."""
        host = self.world.gateways(datacenter)[0]
        name = f"new-{self._revision}"
        gateway = EnvoyAdmin(self.world.envoy_admin(host))
        self.mesh.register(host, {"Name": name, "Port": 80, "Connect": {"Native": True}})

        def envoys_follow() -> None:
            assert gateway.health(f"{name}.") == {"HEALTHY": 1}
            for admin in (gateway, *(instance.admin for instance in self.instances.values())):
                stats = admin.stats("update_rejected|control_plane.connected_state")
                nonzero = [key for key, value in stats.items() if value]
                assert nonzero == ["control_plane.connected_state"], nonzero

        settles(envoys_follow)
        self.world.api(host).put(f"/v1/agent/service/deregister/{name}")

    def restart_envoys(self, datacenter: str) -> None:
        """Restarts gateways and sidecars with the bootstrap files of the program that their hosts run now."""
        for gateway in self.world.gateways(datacenter):
            self.world.envoy(gateway).kill()
            self.world.start_envoy(gateway)
        for instance in self.instances.values():
            if instance.host.datacenter.name == datacenter:
                self.mesh.restart_sidecar(instance)

    def _create_token(self) -> str:
        self.mesh.primary.put("/v1/acl/policy", {"Name": "app", "Rules": _APPLICATION_RULES})
        token = json.loads(self.mesh.primary.put("/v1/acl/token", {"Policies": [{"Name": "app"}]}))
        for server in self.world.servers():
            for path in (f"/v1/acl/token/{token['AccessorID']}", "/v1/acl/policy/name/app"):
                until(partial(self.world.api(server).get, path, stale=1), "ACLs are replicated")
        return str(token["SecretID"])

    def _start_services(self) -> Iterator[Instance]:
        permissions = [
            *(TEAM_PERMISSIONS if self.later else ()),
            {"Action": "deny", "HTTP": {"PathPrefix": "/admin"}},
            {"Action": "allow", "HTTP": {"PathPrefix": "/"}},
        ]
        sources = [
            *({"Name": f"web-{name}", "Permissions": permissions} for name in DATACENTERS),
            *({"Name": f"intruder-{name}", "Action": "deny"} for name in DATACENTERS),
            {"Name": "*", "Action": "allow"},
        ]
        for name in DATACENTERS:
            self.mesh.configure("service-defaults", f"api-{name}", Protocol="http")
            self.mesh.configure("service-intentions", f"api-{name}", Sources=sources)
        for here, there in itertools.permutations(DATACENTERS):
            remote = [upstream(f"{name}-{there}", there, "local") for name in ("api", "web")]
            yield self.mesh.service(self.world.gateways(here)[0], f"api-{here}")
            for name in (f"web-{here}", f"intruder-{here}"):
                yield self.mesh.service(
                    self.world.clients(here)[0], name, upstream(f"api-{here}"), *remote
                )

    def _change_watched_service(self) -> None:
        self._revision += 1
        service = {"Name": SERVICE, "Port": 5432, "Meta": {"revision": str(self._revision)}}
        for client in self.world.clients():
            self.mesh.register(client, service, self._token)

    def _watched_service_is_registered(self) -> None:
        for server in self.world.servers():
            assert self.world.api(server).get(f"/v1/health/service/{SERVICE}", stale=1)

    async def _watch(self, watcher: Watcher, _number: int) -> None:
        query = f"dc={watcher.datacenter}&index={watcher.index}&wait={WATCH_S}s&{watcher.option}"
        path = f"/v1/health/service/{SERVICE}?{query}"
        response = successful(
            await self._traffic.request(watcher.host, "GET", path, b"", 2 * WATCH_S)
        )
        rows = json.loads(response.body)
        watcher.index = int(response.headers["x-consul-index"])
        if [row["Node"]["Node"] for row in rows] == [f"{watcher.datacenter}-c1"]:
            watcher.revision = int(rows[0]["Service"]["Meta"]["revision"])
        else:
            self.load.wrong.append(f"{watcher} on {watcher.host.software.value}: {response}")

    def _add_call(
        self,
        source: str,
        destination: str,
        path: str,
        headers: Mapping[str, str] | None = None,
        *,
        allowed: bool,
    ) -> None:
        name = f"{source} {'allowed' if allowed else 'denied'} call to {destination}{path}"
        listener = self.instances[source].upstreams[destination]

        def make_call() -> None:
            try:
                echo = call(listener, path, headers=headers)
            except OSError as error:
                if allowed or not _is_denial(error, destination):
                    raise
            else:
                if not allowed or echo["name"] != destination:
                    self.load.wrong.append(f"{name}: {echo}")

        self._calls.append(make_call)
        self.load.add(name, lambda _number: asyncio.to_thread(make_call))


def _is_denial(error: OSError, destination: str) -> bool:
    """A sidecar denies an HTTP request with 403, and a TCP connection by closing it."""
    if destination.startswith("api"):
        return isinstance(error, HttpStatusError) and error.status == 403
    return not isinstance(error, ConnectionRefusedError | TimeoutError)
