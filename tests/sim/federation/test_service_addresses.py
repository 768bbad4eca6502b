"""A new service whose address has a port is refused, and an earlier one keeps loading."""

import pytest

from proconsul.interfaces.http import agent_services
from tests.sim.federation.layouts import one_server, starts_from
from tests.support.simulation.federation import Federation

WRONG = "10.9.0.3:8080"
REFUSED = f"Invalid service address {WRONG}"


@starts_from(one_server)
def test_only_new_services_with_a_port_in_their_address_are_refused(federation: Federation) -> None:
    s1 = federation["s1"]
    file = s1.config / "web.hcl"
    file.write_text(f'service {{ name = "web" address = "{WRONG}" token = "{s1.token}" }}')
    for line in (
        "reload",
        f"services register {file}",
        f"services register -name a -address {WRONG}",
    ):
        result = s1.try_run(line)
        assert not result
        assert REFUSED in result.output
    assert REFUSED in s1.try_run(f"validate {s1.config}").output
    with pytest.MonkeyPatch.context() as earlier_release:
        earlier_release.setattr(agent_services, "malformed_address", lambda _: None)
        assert s1.http("PUT", "/v1/agent/service/register", {"Name": "stored", "Address": WRONG})

    s1.power_off()
    s1.power_on()
    federation.until(s1.is_ready)
    federation.until(lambda: s1.try_run("reload"))
    for name in ("web", "stored"):
        assert s1.get(f"/v1/agent/service/{name}")["Address"] == WRONG
    federation.until(lambda: {"web", "stored"} <= s1.get("/v1/catalog/services").keys())
