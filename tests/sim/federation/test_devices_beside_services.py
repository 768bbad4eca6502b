"""Declaring and withdrawing devices leaves the other services of their machine alone."""

from tests.sim.federation.layouts import hub_and_branch, server_and_client, starts_from
from tests.support.simulation.declared_devices import NETWORK, declare, device, states
from tests.support.simulation.federation import Federation


@starts_from(hub_and_branch)
def test_an_entry_neither_replaces_nor_removes_an_application_with_the_same_id(
    federation: Federation,
) -> None:
    hub = federation["s1"]
    box = federation["t1"]
    hub.run("machines grant dc2/t1 till")
    hub.run(f"machines grant -devices {NETWORK} dc2/t1")
    federation.until(lambda: bool(box.as_root("services add till -port 8080")))
    before = dict(box.agent.local.services())

    declare(hub, "dc2", device("till"))
    conflict = "t1: another service of this machine has the ID till"
    federation.until(lambda: states(hub, "dc2")["till"] == ("not served", conflict))
    assert box.agent.local.services().items() > before.items()

    declare(hub, "dc2")
    federation.until(lambda: box.agent.local.services() == before)


@starts_from(server_and_client)
def test_the_servers_deregister_only_the_withdrawn_devices_of_a_silent_machine(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    c1 = federation["c1"]

    def instances() -> set[str]:
        return set(s1.get("/v1/catalog/node/c1")["Services"])

    s1.run("machines grant c1 till")
    s1.run(f"machines grant -devices {NETWORK} c1")
    assert c1.as_root("services add till -port 8080")
    declare(s1, "dc1", device("plc"), device("hmi", 21))
    till, plc, hmi = ({name, f"{name}-sidecar-proxy"} for name in ("till", "plc", "hmi"))
    federation.until(lambda: instances() == till | plc | hmi)

    c1.power_off()
    s1.run("machines withdraw c1 plc")
    federation.until(lambda: instances() == till | hmi)
    s1.run("machines withdraw -devices c1")
    federation.until(lambda: instances() == till)
