"""What people do in the simulated federation (ADR 96, 97)."""

from __future__ import annotations

from proconsul.domain.mesh.ca.types import IssuedCert
from tests.support.simulation.machine import Machine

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
