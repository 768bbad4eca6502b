"""Services on the hosts of a world, with real Envoys as their sidecars.

    mesh = Mesh(world)
    db = mesh.service(world.host("dc2-g1"), "db")
    web = mesh.service(world.host("dc1-g1"), "web", upstream("db", "dc2", mode="local"))
    web.reaches("db", "db")
    db.kill()

Nothing here waits for a program to be ready, so that several can start concurrently. They end with the world.
With ACLs, each service gets a token with only its service identity.
"""

import itertools
import json
import sys
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any

from proconsul.client import calls
from proconsul.client.models import ACLServiceIdentity
from proconsul.dev import application, waiting
from proconsul.dev.api import Api, HttpStatusError
from proconsul.dev.envoy_admin import EnvoyAdmin
from proconsul.dev.process import Process
from proconsul.dev.spec import Host
from proconsul.dev.waiting import Missing, until
from proconsul.dev.world import World

WAIT_TIMEOUT_S = waiting.WAIT_TIMEOUT_S
_FIRST_PORT = 22000
type Json = Mapping[str, Any]


def upstream(name: str, datacenter: str = "", mode: str = "", **config: object) -> Json:
    """Returns the definition of an upstream without its port. `mode` is that of mesh gateways."""
    return {
        "DestinationName": name,
        "Datacenter": datacenter,
        "MeshGateway": {"Mode": mode},
        "Config": config,
    }


def call(api: Api, path: str = "/", body: str = "", headers: Json | None = None) -> Json:
    """Returns the `name` of the instance that answers, and the `path`, `headers` and `body` that it got.

    Raises OSError, which is an ApiError if a proxy has answered.
    """
    method = "POST" if body else "GET"
    status, _, response = api.request(method, path, body.encode() or None, headers=headers)
    if status != 200:
        raise HttpStatusError(status, response.decode(errors="replace"))
    return dict(json.loads(response))


@dataclass(frozen=True, slots=True)
class Instance:
    """An application and its sidecar. Each of the two can also be killed and started alone."""

    name: str
    id: str
    host: Host
    application: Process
    envoy: Process
    admin: EnvoyAdmin
    public_port: int
    upstream_ports: Mapping[str, int]
    upstreams: Mapping[str, Api]
    """The sidecar's local listeners, by the name of their destination."""
    _reached: set[str] = field(default_factory=set, init=False)

    def call(self, destination: str) -> str:
        """Calls an upstream on a new connection. Returns the ID of the instance. Raises OSError."""
        instance = str(call(self.upstreams[destination])["name"])
        self._reached.add(destination)
        return instance

    def reaches(self, destination: str, instance: str, timeout_s: float = WAIT_TIMEOUT_S) -> None:
        """Waits until the instance with this ID answers a call. Raises WorldError."""

        def check() -> None:
            if (answering := self.call(destination)) != instance:
                raise Missing(f"{answering} answers")

        until(check, f"{self.id} reaches {instance}", timeout_s)

    def is_refused(self, destination: str, timeout_s: float = WAIT_TIMEOUT_S) -> OSError:
        """Waits until a call fails, and returns its error. Raises WorldError.

        A closed port counts only after a call has worked, since the sidecar may still be starting.
        """

        def check() -> OSError:
            try:
                answering = self.call(destination)
            except OSError as error:
                if isinstance(error, ConnectionRefusedError) and destination not in self._reached:
                    raise
                return error
            raise Missing(f"{answering} answers")

        return until(check, f"a call from {self.id} to {destination} fails", timeout_s)

    def kill(self) -> None:
        """Kills both programs. The registration stays."""
        self.envoy.kill()
        self.application.kill()

    def start(self) -> None:
        """Starts the programs that do not run."""
        self.application.start()
        self.envoy.start()


class Mesh:
    """Starts services in a running world. Use only one for each world, since it hands out the ports."""

    def __init__(self, world: World, check_interval: str = "1s") -> None:
        self.world = world
        self._check_interval = check_interval
        self._ports = itertools.count(_FIRST_PORT)
        self._envoy_commands: dict[str, Callable[[], list[str]]] = {}
        self.primary = world.api(world.servers()[0])
        self.all_instances: list[Instance] = []
        """The instances that `service` has started, including stopped ones."""

    def service(
        self,
        host: Host,
        name: str,
        *upstreams: Json,
        instance: str = "",
        proxy: Json | None = None,
        **definition: object,
    ) -> Instance:
        """Registers and starts an application and its sidecar. Raises WorldError.

        `instance` is its ID, by default the name. `proxy` and `definition` are further fields of the HTTP
        API, for the sidecar's `Proxy` and for the service.
        """
        instance = instance or name
        local = self._local(host)
        public_port = self.port()
        program, port = self.application(host, instance)
        bound = [
            {"LocalBindAddress": local, "LocalBindPort": self.port(), **wanted}
            for wanted in upstreams
        ]
        listening = {"TCP": f"{host.lan}:{public_port}", "Interval": self._check_interval}
        sidecar = {
            "Port": public_port,
            "Proxy": {"LocalServiceAddress": local, "Upstreams": bound, **(proxy or {})},
            "Checks": [
                {"Name": "listens", **listening},
                {"Name": "alias", "AliasService": instance},
            ],
        }
        service = {"Name": name, "ID": instance, "Address": host.lan, "Port": port}
        token = self.token(name)
        self.register(
            host, {**service, "Connect": {"SidecarService": sidecar}, **definition}, token
        )
        envoy, admin = self.envoy(
            host, instance, f"-proxy-id={instance}-sidecar-proxy", token=token
        )
        ports: Any = {wanted["DestinationName"]: wanted["LocalBindPort"] for wanted in bound}
        clients = {destination: self.client(host, port) for destination, port in ports.items()}
        started = Instance(name, instance, host, program, envoy, admin, public_port, ports, clients)
        self.all_instances.append(started)
        return started

    def remove(self, instance: Instance) -> None:
        """Kills and deregisters an instance. Raises OSError."""
        instance.kill()
        self.world.api(instance.host).execute(calls.agent.deregister_service(instance.id))

    def restart_sidecar(self, instance: Instance) -> None:
        """Restarts the Envoy with `connect envoy` of the program that its host runs now."""
        instance.envoy.kill()
        argv = self._envoy_commands[instance.envoy.name]()
        instance.envoy.argv = self.world.network.command(instance.host, argv)
        instance.envoy.start()

    def application(self, host: Host, instance: str) -> tuple[Process, int]:
        """Starts an application that only its host can reach, unregistered. Returns it and its port."""
        port = self.port()
        argv = [sys.executable, "-IS", application.__file__, instance, self._local(host), str(port)]
        return self.world.run(host, instance, argv), port

    def envoy(
        self, host: Host, name: str, *flags: str, token: str = ""
    ) -> tuple[Process, EnvoyAdmin]:
        """Runs `connect envoy` with these flags. `name` is for its log."""
        port = self.port()
        ports = self.world.network.ports(host)

        def command() -> list[str]:
            return self.world.programs.proxy(ports, (self._local(host), port), flags, host.software)

        process = self.world.run(host, f"{name}-envoy", command(), {"CONSUL_HTTP_TOKEN": token})
        self._envoy_commands[process.name] = command
        return process, EnvoyAdmin(self.client(host, port))

    def register(self, host: Host, definition: Json, token: str | None = None) -> None:
        """Registers a service with the host's agent. Raises WorldError."""
        if token and "_json" in str(definition):  # only an operator may add raw Envoy configuration
            self.register(host, definition)
        api = self.world.api(host, token=token)
        what = f"{definition['Name']} is registered"
        register = calls.agent.register_service(definition["Name"], body=definition)
        until(lambda: api.execute(register), what, WAIT_TIMEOUT_S)

    def token(self, *services: str) -> str:
        """Returns a new token with these service identities, or "" without ACLs. Raises WorldError."""
        if self.world.spec.acl is None:
            return ""
        identities = [ACLServiceIdentity(service_name=name) for name in services]
        token = self.primary.execute(calls.acl.create_token(service_identities=identities))

        def is_replicated() -> None:
            # An agent that gets the token too early remembers for 30 s that it does not exist.
            for server in self.world.servers():
                self.world.api(server).execute(calls.acl.token(token.accessor_id, stale=True))

        until(is_replicated, "all servers have the new token", WAIT_TIMEOUT_S)
        return token.secret_id

    def configure(self, kind: str, name: str, **fields: object) -> None:
        """Writes a config entry. Raises OSError."""
        self.primary.execute(calls.config.put({"Kind": kind, "Name": name, **fields}))

    def intention(self, source: str, destination: str, action: str) -> str:
        """Creates an intention, and returns its path for `primary.delete`. Raises OSError."""
        create = calls.intention.create(
            source_name=source, destination_name=destination, action=action
        )
        return calls.intention.delete_by_id(self.primary.execute(create).id).path

    def port(self) -> int:
        """Returns a port that is free on every host."""
        return next(self._ports)

    def client(self, host: Host, port: int) -> Api:
        """Returns an HTTP client that runs on the host, for one of its local ports."""
        address = (self._local(host), port)
        return Api(lambda limit: self.world.network.connect(host, address, limit))

    def _local(self, host: Host) -> str:
        """Returns the host's loopback address, which is 127.0.0.1 only in a namespace."""
        return self.world.network.ports(host).envoy_admin[0]
