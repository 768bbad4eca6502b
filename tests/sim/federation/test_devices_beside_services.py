"""An entry takes over nothing on a machine but a device from `services add -external`."""

from tests.sim.federation.layouts import hub_and_branch, starts_from
from tests.support.simulation.declared_devices import NETWORK, declare, device, states
from tests.support.simulation.federation import Federation


@starts_from(hub_and_branch)
def test_an_entry_neither_replaces_nor_removes_an_application_with_the_same_id(
    federation: Federation,
) -> None:
    hub, box = federation["s1"], federation["t1"]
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
