"""A shop in three datacenters, for the tests and the screenshots of the console.

Servers, gateways, certificates and ACLs are real. The shop's machines and services are only entries in the
catalogs, since the console sees nothing else of them.
"""

import contextlib
import json
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any

from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from proconsul.dev.mesh import Mesh
from proconsul.dev.waiting import WAIT_TIMEOUT_S, Missing, until
from proconsul.testing.worlds import AclSpec, Api, DatacenterSpec, World, WorldSpec, running_world

EVERYWHERE = ("frankfurt", "virginia", "singapore")
SERVICES = {
    "storefront": (EVERYWHERE, ["public", "v41"]),
    "checkout": (("frankfurt", "virginia"), ["pci", "v12"]),
    "payments": (("frankfurt", "virginia"), ["pci", "v7"]),
    "cart": (EVERYWHERE, ["v3"]),
    "search": (EVERYWHERE, ["v9", "canary"]),
    "ledger": (("frankfurt",), ["pci", "postgres"]),
    "inventory": (("frankfurt", "singapore"), ["grpc"]),
    "reports": (("virginia",), ["batch"]),
    "shipping": (("singapore",), ["v2"]),
}
UPSTREAMS = {
    "storefront": [("checkout", ""), ("cart", ""), ("search", "")],
    "checkout": [("payments", "frankfurt"), ("cart", ""), ("shipping", "singapore")],
    "payments": [("ledger", "frankfurt")],
    "reports": [("payments", "")],
}
FAILING = {
    ("search", "frankfurt", 2): ("warning", "429 Too Many Requests: the index is being rebuilt"),
    ("cart", "virginia", 1): ("critical", "dial tcp 10.21.0.11:8083: connection refused"),
}


@contextlib.contextmanager
def shop(primary_servers: int = 1) -> Iterator[World]:
    """Starts the world, and waits until all its links work."""
    primary = DatacenterSpec("frankfurt", servers=primary_servers)
    datacenters = (primary, DatacenterSpec("virginia"), DatacenterSpec("singapore"))
    spec = WorldSpec(datacenters, acl=AclSpec(), log_level="INFO", agent_config={"ui": True})
    with running_world(spec, ready_s=WAIT_TIMEOUT_S) as world:
        api = world.api(world.servers()[0], WAIT_TIMEOUT_S)
        until(lambda: _all_works(api), "the federation works", WAIT_TIMEOUT_S, 0.5)
        _configure_mesh(Mesh(world))
        _grant_access(api)
        for datacenter in EVERYWHERE:
            _fill(world.api(world.servers(datacenter)[0], WAIT_TIMEOUT_S), datacenter)
        yield world


def token_with(api: Api, name: str, rules: str, **fields: object) -> str:
    """Creates a policy and a token for it, and returns the token's secret."""
    api.put("/v1/acl/policy", {"Name": name, "Rules": rules})
    token = {"Description": name, "Policies": [{"Name": name}], **fields}
    return str(json.loads(api.put("/v1/acl/token", token))["SecretID"])


def register_many(api: Api, total: int) -> None:
    """Registers the services `bulk-00000` and so on, 50 on each node."""
    for first in range(0, total, 50):
        node = f"bulk-{first}"
        operations: list[Any] = [
            {"Node": {"Verb": "set", "Node": {"Node": node, "Address": "10.9.0.1"}}}
        ]
        for number in range(first, first + 50):
            name = f"bulk-{number:05}"
            service = {"ID": name, "Service": name, "Tags": [f"team-{number % 40}", "v1"]}
            operations.append({"Service": {"Verb": "set", "Node": node, "Service": service}})
        api.put("/v1/txn", operations)


def register_callers(api: Api, total: int) -> None:
    """Registers the sidecars of `team-000` and so on. Each calls three of them, which makes cycles."""
    node = {"Node": "teams", "Address": "10.9.0.2"}
    registrations = []
    for number in range(total):
        name = f"team-{number:03}"
        upstreams = [
            {"DestinationName": f"team-{(3 * number + at) % total:03}", "LocalBindPort": 9000 + at}
            for at in range(3)
        ]
        proxy = {"DestinationServiceName": name, "Upstreams": upstreams}
        sidecar = {"Service": f"{name}-proxy", "Kind": "connect-proxy", "Port": 1, "Proxy": proxy}
        registrations += [{**node, "Service": row} for row in ({"Service": name}, sidecar)]
    with ThreadPoolExecutor(16) as pool:
        list(pool.map(partial(api.put, "/v1/catalog/register"), registrations))


def register_pod(api: Api, pod: str, address: str, status: str = "passing") -> None:
    """Registers an instance of `orders` in the namespace `retail`, and its sidecar, as consul-k8s does."""
    node = {"Node": "k1-virtual", "Address": "127.0.0.1", "NodeMeta": {"synthetic-node": "true"}}
    proxy = {"DestinationServiceName": "orders", "DestinationServiceID": f"{pod}-orders"}
    sidecar = {"Kind": "connect-proxy", "Port": 20000, "Proxy": proxy}
    for name, fields in {"orders": {"Port": 8080}, "orders-sidecar-proxy": sidecar}.items():
        meta = {"pod-name": pod, "k8s-namespace": "retail"}
        service = {"ID": f"{pod}-{name}", "Service": name, "Address": address, "Meta": meta}
        check = {
            "CheckID": f"retail/{pod}-{name}",
            "Name": "Kubernetes Readiness Check",
            "Type": "kubernetes-readiness",
            "ServiceID": service["ID"],
            "Status": status,
            "Output": "" if status == "passing" else f'Pod "retail/{pod}" is not ready',
        }
        api.put("/v1/catalog/register", {**node, "Service": service | fields, "Check": check})


def _all_works(api: Api) -> None:
    links = api.get("/v1/internal/federation/matrix")["Links"]
    if [link["State"] for link in links] != ["works"] * 6:
        raise Missing(str(links))


def _configure_mesh(mesh: Mesh) -> None:
    mesh.configure("proxy-defaults", "global", MeshGateway={"Mode": "local"})
    for name in ("cart", "checkout", "payments", "search", "storefront"):
        mesh.configure("service-defaults", name, Protocol="http")
        mesh.configure("service-resolver", name, Failover={"*": {"Datacenters": ["virginia"]}})
    for source, upstreams in UPSTREAMS.items():
        for destination, _ in upstreams:
            mesh.intention(source, destination, "deny" if source == "reports" else "allow")


def _grant_access(api: Api) -> None:
    rules = [
        'key_prefix "shop/" { policy = "write" }',
        'key_prefix "shop/secrets/" { policy = "deny" }',
        'service_prefix "" { policy = "read" }',
    ]
    token_with(api, "deploy", "\n".join(rules), ExpirationTTL="20h")
    token_with(api, "monitoring", 'operator = "read"\nnode_prefix "" { policy = "read" }')
    key = ec.generate_private_key(ec.SECP256R1()).public_key()
    pem = key.public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo).decode()
    config = {"JWTValidationPubKeys": [pem], "ListClaimMappings": {"groups": "groups"}}
    method = {"Type": "jwt", "MaxTokenTTL": "1h", "Config": config}
    api.put("/v1/acl/auth-method/pipelines", method)
    rule = {"BindType": "role", "BindName": "on-call", "Selector": "sre in list.groups"}
    api.put("/v1/acl/binding-rule", {"AuthMethod": "pipelines", **rule})
    policies = [{"Name": "deploy"}, {"Name": "monitoring"}]
    api.put(
        "/v1/acl/role",
        {"Name": "on-call", "Description": "This week's engineers", "Policies": policies},
    )


def _fill(api: Api, datacenter: str) -> None:
    for name, (places, tags) in SERVICES.items():
        if datacenter in places:
            for number in (1, 2):
                _register(api, datacenter, number, name, tags)
    leaf = partial(api.get, "/v1/agent/connect/ca/leaf/storefront")
    until(leaf, f"{datacenter} signs certificates", WAIT_TIMEOUT_S, 0.5)
    currency = "EUR" if datacenter == "frankfurt" else "USD"
    settings = {"currency": currency, "retries": 3, "timeout": "2s", "methods": ["card", "invoice"]}
    api.kv_put("shop/checkout.json", json.dumps(settings, indent=2))
    for key in ("banner", "features/one-click", "secrets/payments"):
        api.kv_put(f"shop/{key}", "on")
    session = json.loads(api.put("/v1/session/create", {"Name": "scheduler", "NodeChecks": []}))
    api.kv_put("shop/leader", "app-1", acquire=session["ID"])


def _register(api: Api, datacenter: str, number: int, name: str, tags: Sequence[str]) -> None:
    node = {
        "Node": f"{datacenter}-app{number}",
        "Address": f"10.2{EVERYWHERE.index(datacenter)}.0.1{number}",
        "NodeMeta": {"zone": "ab"[number - 1], "os": "debian-12"},
    }
    port = 8080 + list(SERVICES).index(name)
    status, output = FAILING.get((name, datacenter, number), ("passing", "GET /health: 200 OK"))
    check = {"Name": f"{name} answers", "ServiceID": name, "Status": status, "Output": output}
    service = {"ID": name, "Service": name, "Port": port, "Tags": tags}
    api.put("/v1/catalog/register", {**node, "Service": service, "Check": check})
    upstreams = [
        {"DestinationName": destination, "Datacenter": place, "LocalBindPort": 9000 + at}
        for at, (destination, place) in enumerate(UPSTREAMS.get(name, ()))
    ]
    sidecar = {
        "Kind": "connect-proxy",
        "Service": f"{name}-sidecar-proxy",
        "Port": port + 13000,
        "Proxy": {
            "DestinationServiceName": name,
            "DestinationServiceID": name,
            "Upstreams": upstreams,
        },
    }
    api.put("/v1/catalog/register", {**node, "Service": sidecar})
