"""Turns a batch of cases into registrations and config entries, and puts faulty ones beside them."""

import itertools
import json
import random
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass
from typing import Any

from proconsul.dev.mesh import Json
from proconsul.dev.spec import GRPC_PORT
from tests.e2e.pairwise_cases import Batch, Case
from tests.e2e.pairwise_world import CALLERS, PATH, Federation, sidecar_of

_numbers = itertools.count()
_SUBSETS = {
    "wanted": {"Filter": '"wanted" in Service.Tags'},
    "decoy": {"Filter": '"decoy" in Service.Tags'},
}
FAULTY_ROUTES: tuple[Json, ...] = (
    {"Match": {"HTTP": {"PathRegex": "("}}},
    {"Match": {"HTTP": {"PathRegex": r"\p{Klingon}"}}},
    {"Match": {"HTTP": {"PathRegex": r"\pL{900}"}}},
    {"Match": {"HTTP": {"QueryParam": [{"Name": "q" * 2000, "Present": True}]}}},
    {"Match": {"HTTP": {"PathPrefix": "/a"}}, "Destination": {"PrefixRewrite": "/a\nb"}},
    {"Match": {"HTTP": {"PathPrefix": "/b"}}, "Destination": {"RequestTimeout": "9223372036s"}},
)
_FAULTY_UPSTREAMS: tuple[Json, ...] = (
    {"DestinationName": "no-query", "DestinationType": "prepared_query"},
    {"DestinationName": "no-datacenter", "Datacenter": "dc9"},
    {"DestinationName": "no-json", "Config": {"envoy_cluster_json": "{"}},
    {"DestinationName": "no-address", "LocalBindAddress": "nowhere"},
    {"DestinationName": "port-in-use", "LocalBindPort": GRPC_PORT},
    {"DestinationName": "no/name\n"},
    {"DestinationName": "long" * 80},
)
_FAULTY_LINKS: tuple[Json, ...] = (
    {"Name": "forbidden"},
    {"Name": "case-without-file", "CAFile": "/missing.pem"},
    {"Name": "case/slash"},
)


@dataclass
class Call:
    """A deployed case."""

    case: Case
    service: str
    """The service of the wanted instance."""
    decoy_service: str
    destination: str
    """The name that the caller uses."""
    port: int
    fail_decoy: Callable[[], object]

    @property
    def caller(self) -> str:
        if self.case.upstream == "ingress":
            return "ingress"
        return "job" if self.case.mode_set_in == "proxy" else "web"

    @property
    def host(self) -> str:
        return f"{self.destination}.ingress.consul"


class Deployment(ExitStack):
    """Everything of one batch. It is removed at the end of the block. Every case has new names."""

    def __init__(self, federation: Federation, batch: Batch, rng: random.Random) -> None:
        super().__init__()
        self._federation = federation
        self._mesh = federation.mesh
        self._batch = batch
        self._rng = rng
        self._spares = {datacenter: itertools.count() for datacenter in federation.hosts}
        self._linked: set[str] = set()
        self._upstreams: dict[str, list[Json]] = {name: [] for name in CALLERS}
        self._listeners: list[Json] = []

    def deploy(self) -> list[Call]:
        self.configure("proxy-defaults", "global", MeshGateway={"Mode": self._batch.global_mode})
        calls = [self._add(case) for case in self._batch.cases]
        links = [*_FAULTY_LINKS, *({"Name": name} for name in sorted(self._linked))]
        self._mesh.configure("terminating-gateway", "exit", Services=links)
        self.configure("ingress-gateway", "ingress", Listeners=self._listeners)
        for caller in CALLERS:
            self._register_caller(caller)
        return calls

    def configure(self, kind: str, name: str, **fields: object) -> None:
        self._mesh.configure(kind, name, **fields)
        self.callback(self._mesh.primary.delete, f"/v1/config/{kind}/{name}")

    def _register_caller(self, name: str) -> None:
        first_port = 21000 + 100 * CALLERS.index(name)
        faulty = [
            {"LocalBindPort": port, "MeshGateway": {"Mode": "none"}, **upstream}
            for port, upstream in enumerate(_FAULTY_UPSTREAMS, first_port)
        ]
        upstreams = [
            {"LocalBindAddress": self._federation.address, **upstream}
            for upstream in (*faulty, *self._upstreams[name])
        ]
        self._rng.shuffle(upstreams)
        sidecar = sidecar_of(
            name,
            DestinationServiceID=self._rng.choice(("", "app")),
            MeshGateway={"Mode": self._batch.proxy_mode if name == "job" else ""},
            Upstreams=upstreams,
        )
        self._federation.register("dc1", name, **sidecar)

    def _add(self, case: Case) -> Call:
        number = next(_numbers)
        service = decoy_service = self._service(case, f"case{number}")
        if case.feature not in ("subset", "failover-subset", "failover-datacenter"):
            decoy_service = self._service(case, f"{service}-front")
        instance = self._sidecar if case.has_sidecars else self._external
        instance(case, service, case.datacenter, "wanted")
        fail_decoy = instance(case, decoy_service, case.decoy_datacenter, "decoy")
        if case.destination == "mixed":
            self._external(case, service, case.datacenter, "decoy")()
        if case.upstream == "prepared_query":
            destination = self._query(case, service)
            datacenter = case.decoy_datacenter
        else:
            destination, datacenter = self._chain(case, service, decoy_service)
        call = Call(case, service, decoy_service, destination, 23000 + number % 1000, fail_decoy)
        if case.upstream == "ingress":
            self._listeners.append(self._listener(call))
        else:
            self._upstreams[call.caller].append(self._upstream(call, datacenter))
        return call

    def _service(self, case: Case, name: str) -> str:
        overridden = self._rng.choice(("", self._batch.global_mode))
        mode = {"service-defaults": case.mode, "proxy-defaults": ""}.get(
            case.mode_set_in, overridden
        )
        self.configure("service-defaults", name, Protocol=case.protocol, MeshGateway={"Mode": mode})
        return name

    def _sidecar(
        self, case: Case, service: str, datacenter: str, role: str
    ) -> Callable[[], object]:
        """Registers an instance. Returns a function that makes it fail its check."""
        federation = self._federation
        proxy_id = f"spare-{next(self._spares[datacenter])}"
        sidecar = sidecar_of(
            service, LocalServicePort=federation.applications[role].port(case.protocol)
        )
        agent = federation.agents[datacenter]
        check = {"CheckID": f"{service}-{role}", "TTL": "1h"}
        instance = {"Tags": [role], "Check": {**check, "Status": "passing"}}
        if case.destination == "native":
            # The Envoy plays the native application. As a sidecar, it is critical and gets no calls.
            address = federation.register(datacenter, proxy_id, **sidecar, Check={"TTL": "1h"})
            native = {"ID": check["CheckID"], "Name": service, "Connect": {"Native": True}}
            agent.put("/v1/agent/service/register", {**native, **address, **instance})
            self.callback(agent.put, f"/v1/agent/service/deregister/{native['ID']}")
            self.callback(agent.put, f"/v1/agent/check/deregister/service:{proxy_id}")
        else:
            federation.register(datacenter, proxy_id, **sidecar, **instance)
            self.callback(agent.put, f"/v1/agent/check/deregister/{check['CheckID']}")
        return lambda: agent.put(f"/v1/agent/check/fail/{check['CheckID']}")

    def _external(
        self, case: Case, service: str, datacenter: str, role: str
    ) -> Callable[[], object]:
        """Registers an instance. Returns a function that makes it fail its check, or deregisters it."""
        agent = self._federation.agents[datacenter]
        node = {"Node": f"{service}-{role}"}
        address = "localhost" if case.destination == "external-by-name" else "127.0.0.1"
        port = self._federation.applications[role].port(case.protocol)
        row = {
            **node,
            "Address": address,
            "Service": {"Service": service, "Port": port, "Tags": [role]},
        }
        agent.put("/v1/catalog/register", row)
        self.callback(agent.put, "/v1/catalog/deregister", node)
        self._linked.add(service)
        if self._rng.random() < 0.25:
            return lambda: agent.put("/v1/catalog/deregister", node)
        check = {"Name": "up", "Status": "critical", "ServiceID": service}
        return lambda: agent.put("/v1/catalog/register", {**row, "Check": check})

    def _query(self, case: Case, service: str) -> str:
        selection = {
            "Service": service,
            "Tags": [self._rng.choice(("wanted", "!decoy"))] if case.feature == "subset" else [],
            "Failover": {"Datacenters": [case.datacenter] if case.fails_over else []},
        }
        agent = self._federation.agents[case.decoy_datacenter]
        name = f"{service}-query"
        created = json.loads(agent.post("/v1/query", {"Name": name, "Service": selection}))
        self.callback(agent.delete, f"/v1/query/{created['ID']}")
        return name

    def _chain(self, case: Case, service: str, front: str) -> tuple[str, str]:
        """Writes the entries for the feature. Returns the name and the datacenter for the upstream."""
        resolvers: dict[str, Any] = {
            "redirect": {"Redirect": {"Service": service, "Datacenter": case.datacenter}},
            "subset": {"Subsets": _SUBSETS, "DefaultSubset": "wanted"},
            "failover-datacenter": {"Failover": {"*": {"Datacenters": [case.datacenter]}}},
            "failover-service": {"Failover": {"*": {"Service": service}}},
            "failover-subset": {
                "Subsets": _SUBSETS,
                "DefaultSubset": "decoy",
                "Failover": {"decoy": {"ServiceSubset": "wanted"}},
            },
        }
        name = service
        datacenter = "dc1" if case.feature == "redirect" else case.decoy_datacenter
        if case.feature in resolvers:
            self.configure("service-resolver", name := front, **resolvers[case.feature])
        if case.upstream == "ingress" and datacenter != "dc1":
            redirect = {"Service": name, "Datacenter": datacenter}
            name = self._service(case, f"{service}-alias")
            self.configure("service-resolver", name, Redirect=redirect)
        if case.feature == "splitter":
            splits = [{"Weight": 0}, {"Weight": 100, "Service": name}]
            self.configure("service-splitter", name := front, Splits=splits)
        if case.feature == "router":
            route = {"Match": {"HTTP": {"PathPrefix": PATH}}, "Destination": {"Service": name}}
            self.configure("service-router", name := front, Routes=[route])
        return name, datacenter

    def _listener(self, call: Call) -> Json:
        services: list[Json] = [{"Name": call.destination}]
        if call.case.protocol == "http":
            faulty = self._service(call.case, f"{call.service}-faulty")
            self.configure("service-router", faulty, Routes=FAULTY_ROUTES)
            services.append({"Name": faulty, "Hosts": ["faulty.example", "a\nb"]})
        return {"Port": call.port, "Protocol": call.case.protocol, "Services": services}

    def _upstream(self, call: Call, datacenter: str) -> Json:
        case = call.case
        return {
            "DestinationType": case.upstream,
            "DestinationName": call.destination,
            "Datacenter": datacenter,
            "LocalBindPort": call.port,
            "MeshGateway": {"Mode": case.mode if case.mode_set_in == "upstream" else ""},
            "Config": self._rng.choice(({}, {"protocol": case.protocol})),
        }
