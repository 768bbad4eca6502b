"""What the servers of a simulated site let a machine do for its declared devices."""

import json
from typing import Any

from proconsul.domain.enrolment.devices import AssignmentQuery, DeviceAssignment
from proconsul.domain.enrolment.machines import AGENT
from proconsul.domain.errors import PermissionDeniedError
from proconsul.domain.mesh.ca.types import CASignRequest
from proconsul.enrolment.token_recovery import token_file
from proconsul.mesh.ca.leaf import LeafRequest, signing_request
from proconsul.rpc import methods
from tests.support.simulation.commands import Result
from tests.support.simulation.machine import Machine

NETWORK = "192.168.1.0/24"


def device(name: str, host: int = 20, ports: str = "502", **fields: Any) -> dict[str, Any]:
    return {"Name": name, "Address": f"192.168.1.{host}", "Ports": ports.split(","), **fields}


def try_declare(
    centre: Machine, site: str, *devices: dict[str, Any], token: str | None = None
) -> Result:
    """Runs `config write` with the entry of a site."""
    path = centre.federation.directory / "devices.json"
    path.write_text(json.dumps({"Kind": "devices", "Name": site, "Devices": devices}))
    return centre.try_run(f"config write {path}", token=token)


def declare(centre: Machine, site: str, *devices: dict[str, Any]) -> None:
    result = try_declare(centre, site, *devices)
    assert result, result.output


def agent_token(machine: Machine) -> str:
    return token_file.read(machine.data).secrets[AGENT]


def assignment(machine: Machine, token: str = "") -> DeviceAssignment:
    query = AssignmentQuery(datacenter=machine.datacenter, token=token or agent_token(machine))
    return machine.wait(machine.agent.rpc(methods.MACHINES_DEVICES, query), unit="agent")


def assigned(machine: Machine) -> list[str]:
    """Returns the names of the devices that the machine has to serve."""
    return [row.name for row in assignment(machine).devices]


def gets_leaf(machine: Machine, name: str, token: str = "") -> bool:
    """Asks the servers, whatever the agent has cached."""
    token = token or agent_token(machine)
    trust_domain = machine.get("/v1/connect/ca/roots")["TrustDomain"]
    _, csr = signing_request(
        LeafRequest(datacenter=machine.datacenter, service=name, token=token), trust_domain
    )
    request = CASignRequest(datacenter=machine.datacenter, csr=csr, token=token)
    try:
        machine.wait(machine.agent.rpc(methods.CONNECT_CA_SIGN, request), unit="agent")
    except PermissionDeniedError:
        return False
    return True


def registers(machine: Machine, name: str, node: str = "") -> bool:
    """Returns True if the agent token may register an instance, by default on its own node."""
    service = {"ID": f"trial-{name}", "Service": name}
    body = {"Node": node or machine.name, "SkipNodeUpdate": True, "Service": service}
    response = machine.http("PUT", "/v1/catalog/register", body, agent_token(machine))
    assert response.status in (200, 403), response.body
    return bool(response)


def states(centre: Machine, site: str) -> dict[str, tuple[str, str]]:
    """Returns the state and the reason of each device."""
    report = centre.get(f"/v1/operator/machines/devices?site={site}")
    return {row["Name"]: (row["State"], row["Reason"]) for row in report["Devices"]}
