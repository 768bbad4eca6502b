"""Plants secrets in a datacenter, and collects those that its machines create. Each has a label."""

import base64
import json
import re
import uuid

from cryptography.hazmat.primitives.serialization import load_pem_private_key

from proconsul.domain.base import encode
from proconsul.domain.enrolment.invitations import InvitationLine
from proconsul.domain.mesh.config_entries.kinds import UPSERT
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.domain.mesh.config_entries.opaque import opaque
from proconsul.mesh.config_entries.intentions import commit_entry
from proconsul.pki.agent_proofs import split_key
from proconsul.util import defaults
from tests.support.simulation.machine import Machine
from tests.support.simulation.replicas import server_of
from tests.support.simulation.thief import ca_state

MANAGEMENT = {"Policies": [{"Name": "global-management"}]}


def plant(leader: Machine) -> dict[str, bytes]:
    """Stores one new secret of each kind through the primary's leader, and returns them."""
    name = f"planted{leader.federation.now:.0f}"
    planted = {
        "global token": leader.put("/v1/acl/token", MANAGEMENT)["SecretID"],
        "local token": leader.put("/v1/acl/token", MANAGEMENT | {"Local": True})["SecretID"],
    }

    def new(label: str) -> str:
        planted[label] = f"secret{uuid.uuid4().hex}"
        return planted[label]

    leader.put(f"/v1/kv/{new('key')}", new("value").encode())
    # A branch that may call "api" sees the instances of this node.
    leader.put("/v1/agent/check/register", {"Name": name, "TTL": "9999h"})
    leader.put(f"/v1/agent/check/pass/{name}?note={new('check output')}")
    planted["query token"] = leader.put("/v1/acl/token", MANAGEMENT)["SecretID"]
    service = {"Service": "absent", "Failover": {"Datacenters": ["dc2", "dc3", "dc4"]}}
    query = {"Name": name, "Token": planted["query token"], "Service": service}
    assert leader.http("POST", "/v1/query", query)
    cluster = {
        "Host": "https://192.0.2.1",
        "CACert": (leader.data / "tls/ca.pem").read_text(),
        "ServiceAccountJWT": f"eyJhbGciOiJSUzI1NiJ9.e30.{new('auth method')}AA",
    }
    leader.put("/v1/acl/auth-method", {"Name": name, "Type": "kubernetes", "Config": cluster})
    invitation = leader.federation.invite(leader.datacenter, "-role client")
    planted["invitation"] = InvitationLine.parse(invitation).secret
    return {label: secret.encode() for label, secret in planted.items()}


def plant_unusable(leader: Machine) -> dict[str, bytes]:
    """Stores the secrets that turn the status red: an unused peering token, and Consul's inline key."""
    output = leader.run("peering generate-token -name acme -through-gateways")
    peering = json.loads(base64.b64decode(max(output.split(), key=len)))["EstablishmentSecret"]
    kind = "inline-certificate"
    key = f"secret{uuid.uuid4().hex}"
    entry = opaque(
        kind,
        encode({"Kind": kind, "Name": "edge", "PrivateKey": key, "Meta": {"branches": "*"}}),
        [],
    )
    request = ConfigEntryRequest(UPSERT, leader.datacenter, entry)
    leader.wait(commit_entry(server_of(leader).context, request), unit="agent")
    return {"peering secret": peering.encode(), "inline certificate": key.encode()}


def held_by(machine: Machine) -> dict[str, bytes]:
    """Returns a machine's present tokens and keys. Those of the CAs need a running server."""
    if not machine.units:
        return {}
    found = [("private key", _scalar(split_key(identity_of(machine))[1]))]
    files = machine.config.glob("tokens/*")
    found += [(f"{path.name} token", path.read_bytes().strip()) for path in files]
    configured = (machine.config / "secrets.hcl").read_text()
    for kind, token in re.findall(r'\b(agent|dns|replication) = "(.+)"', configured):
        found.append((f"{kind} token", token.encode()))
    for path in machine.data.glob("serf/*.keyring"):
        found += [("gossip key", base64.b64decode(key)) for key in json.loads(path.read_text())]
    if state := ca_state(machine):
        found += [("agent CA key", _scalar(signer.key)) for signer in state.signers]
        providers = server_of(machine).store.tables.ca_provider_states.values()
        found += [("mesh CA key", _scalar(row.private_key)) for row in providers if row.private_key]
    return {f"{kind} of {machine} ({secret[:4].hex()})": secret for kind, secret in found if secret}


def identity_of(machine: Machine) -> str:
    """Returns the agent's certificate chain, followed by its key."""
    return (machine.data / defaults.AGENT_CERT_FILE).read_text()


def _scalar(key_pem: str) -> bytes:
    """Returns the bytes that all formats of an elliptic-curve key contain."""
    key = load_pem_private_key(key_pem.encode(), None)
    return key.private_numbers().private_value.to_bytes(66)[-20:]
