"""`mesh why` agrees with the dialer of `connect dial`."""

import json

import pytest

from proconsul.client import calls
from proconsul.mesh.builtin_proxy.certificates import Certificates
from proconsul.mesh.builtin_proxy.dialer import MeshDialer
from proconsul.mesh.builtin_proxy.routes import CalledService
from proconsul.util.command_errors import CommandError
from proconsul.util.errors import ProconsulError
from tests.sim.federation.layouts import outbound_sites, starts_from
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine
from tests.support.simulation.services import AddedService
from tests.support.simulation.views import LocalAgent


def dials(machine: Machine, service: AddedService) -> bool:
    """Returns True if `connect dial -service admin` would reach the service in its datacenter."""

    async def call() -> bool:
        agent = LocalAgent(machine.federation.token)
        certificates = Certificates()
        await certificates.take_leaf(await agent.execute(calls.agent.leaf_certificate("admin")))
        anchors = await agent.execute(calls.agent.ca_anchors())
        certificates.take_anchors(anchors.certificates, anchors.branches)
        await certificates.take_roots(await agent.execute(calls.agent.ca_roots()))
        dialer = MeshDialer(CalledService.parse(service.label), 5, agent, certificates)
        try:
            stream, _ = await dialer.connect()
            await stream.write(b"hello")
            return await stream.read() == service.response
        except CommandError, ProconsulError:
            return False

    return bool(machine.wait(call()))


def outcome(machine: Machine, service: AddedService) -> tuple[str, str]:
    report = json.loads(machine.try_run(f"mesh why -format json admin {service.label}").stdout)
    return report["Verdict"], report["Problem"]["Cause"] if report["Problem"] else ""


@pytest.mark.ci
@starts_from(outbound_sites)
def test_a_dial_to_a_shop_works_exactly_if_mesh_why_says_so(federation: Federation) -> None:
    s1 = federation["s1"]
    ssh = AddedService(federation["u1"], "ssh")
    federation.until(lambda: outcome(s1, ssh) == ("fails", "denied-by-default"))
    assert not dials(s1, ssh)
    s1.run("intention create dc:dc1/admin ssh")
    federation.until(lambda: dials(s1, ssh))
    assert "holds only for `connect dial`" in s1.run("mesh why admin ssh.dc3")
    s1.put("/v1/config", {"Kind": "service-defaults", "Name": "ssh", "Protocol": "http"})
    federation.until(lambda: outcome(s1, ssh) == ("depends", "http-only"))
