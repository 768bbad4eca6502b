"""What people do in the simulated federation (docs/design/certificates.md)."""

from typing import Any

from proconsul.domain.mesh.ca.types import IssuedCert
from tests.support.oidc_support import REDIRECT, Provider
from tests.support.simulation.machine import Machine

CALLBACK = "/v1/acl/oidc/callback"
LEAF = "/v1/agent/connect/ca/leaf"


def add(machine: Machine, arguments: str) -> str:
    """Returns the secret of a new token."""
    return machine.run(f"people add -wait 10s {arguments}").splitlines()[0]


def leaf_of(machine: Machine, secret: str, identity: str = "people") -> IssuedCert:
    leaf = machine.get(
        f"{LEAF}/{identity}", machine.federation.secret_in(machine.datacenter, secret)
    )
    return IssuedCert(leaf["SerialNumber"], leaf["CertPEM"], leaf["PrivateKeyPEM"])


def delete_token(server: Machine, secret: str) -> None:
    """Has the effect of a logout."""
    server.run(f"acl token delete -id {server.get('/v1/acl/token/self', secret)['AccessorID']}")


def configure(server: Machine, provider: Provider) -> None:
    """The group `ops` may read keys everywhere, and the group `hub` only in dc1."""
    server.put(
        "/v1/acl/auth-method", {"Name": "staff", "Type": "oidc", "Config": provider.config()}
    )
    for name, datacenters in (("ops", []), ("hub", ["dc1"])):
        rules = 'key_prefix "" { policy = "read" }'
        server.put("/v1/acl/policy", {"Name": name, "Rules": rules, "Datacenters": datacenters})
        server.put("/v1/acl/role", {"Name": name, "Policies": [{"Name": name}]})
        rule = {"BindType": "role", "BindName": name, "Selector": f"{name} in list.groups"}
        server.put("/v1/acl/binding-rule", {"AuthMethod": "staff", **rule})


def begin(machine: Machine, provider: Provider, **claims: Any) -> dict[str, str]:
    """Returns the body of the callback."""
    body = {"RedirectURI": REDIRECT, "ClientNonce": "mine"}
    response = machine.http("POST", "/v1/acl/oidc/auth-url", body, "")
    assert response, response.body
    state, code = provider.authorize(response.json()["AuthURL"], **claims)
    return {"State": state, "Code": code, "ClientNonce": "mine"}


def finish(machine: Machine, callback: dict[str, str]) -> dict[str, Any]:
    response = machine.http("POST", f"{CALLBACK}?dc={machine.datacenter}", callback, "")
    assert response, response.body
    return response.json()
