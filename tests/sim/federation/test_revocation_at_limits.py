"""An application that uses up the rate limits does not keep a denial from arriving."""

import asyncio
from contextlib import suppress
from itertools import product

from proconsul.domain.errors import RateExceededError, RefusalError
from proconsul.rpc import methods
from tests.sim.federation.layouts import clients_in_both, starts_from
from tests.support.simulation.administration import accepts
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine
from tests.support.simulation.replicas import server_of
from tests.support.simulation.services import AddedService

LIMITS = """limits {
  rpc_rate = 20
  rpc_max_burst = 100
  request_limits { mode = "enforcing", read_rate = 10, write_rate = 2 }
}"""


def exhaust_limits(machine: Machine) -> None:
    """Counts requests for keys as fast as the agent admits them. Sending them would take too long."""
    (machine.config / "limits.hcl").write_text(LIMITS)
    machine.run("reload")
    is_server = machine.is_server
    limit = server_of(machine).routes.request_limits if is_server else machine.agent.core.limit

    async def flood() -> None:
        while True:
            for method, _ in product((methods.KVS_GET, methods.KVS_APPLY), range(2)):
                with suppress(RateExceededError, RefusalError):
                    limit.admit(method)
            await asyncio.sleep(0.01)

    machine.running["agent"].create_task(flood())
    machine.federation.sleep(1)
    assert 429 in {machine.http("GET", "/v1/kv/a").status for _ in range(2)}


@starts_from(clients_in_both)
def test_tokens_and_calls_are_denied_while_the_limits_are_used_up(federation: Federation) -> None:
    s1, c1, t1, c2 = federation.machines.values()
    api = AddedService(c2, "api")
    web = AddedService(c1, "web", ["api.dc2"])
    s1.run("intention create web api")
    token = s1.put("/v1/acl/token", {"Policies": [{"Name": "global-management"}]})
    federation.until(lambda: web.calls(api) and c2.get("/v1/agent/self", token["SecretID"]))
    assert accepts(t1, token["SecretID"])
    for machine in (c1, c2, s1, t1):
        exhaust_limits(machine)

    c1.run(f"acl token delete -id {token['AccessorID']}")
    c1.run("intention delete web api")
    federation.sleep(3)
    assert t1.http("GET", "/v1/agent/self", token=token["SecretID"]).status == 403
    assert not web.calls(api)
    c1.run("intention create web api")
    federation.sleep(30)
    assert c2.http("GET", "/v1/agent/self", token=token["SecretID"]).status == 403
    assert web.calls(api)
    c1.run("machines withdraw dc1/c1 web")
    federation.sleep(3)
    assert not web.calls(api)
