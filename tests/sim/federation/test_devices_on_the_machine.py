"""An agent registers its declared devices within its bounds, and keeps them (docs/design/envoy.md)."""

import json
from contextlib import aclosing
from typing import Any

import pytest

from tests.sim.federation.layouts import hub_and_branch, server_and_client, starts_from
from tests.support.simulation.declared_devices import NETWORK, declare, device, states
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine
from tests.support.simulation.many_sites import add_hub, add_sites, mean_usage
from tests.support.simulation.wan_meter import WanMeter

PIN = "ab" * 32


def sidecars(machine: Machine) -> dict[str, Any]:
    """Returns the sidecars that the shared Envoy would get, by the names of their services."""
    rows = machine.agent.configured.in_force()
    return {row.proxy.destination_service_name: row for row in rows if row.kind}


def dialled(machine: Machine) -> dict[str, str]:
    found = sidecars(machine).items()
    return {name: row.proxy.config.get("external_declared_address") for name, row in found}


def listed(machine: Machine) -> dict[str, dict[str, str]]:
    rows = json.loads(machine.as_root("services list -format json").stdout)
    return {row["Name"]: row for row in rows}


def configured_members(machine: Machine) -> set[str]:
    """Connects as the shared Envoy does, and returns the proxies that get a listener and a certificate."""
    secret = (machine.config / "tokens/service-_external").read_text().strip()
    members = machine.agent.traffic.members

    async def watch() -> set[str]:
        async with aclosing(members.__self__.watch(secret)) as configurations:
            async for _ in configurations:
                if len(members()) == len(sidecars(machine)):
                    break
            return {name for name, problems in members().items() if not problems}

    return set(machine.wait(watch(), unit="agent"))


def named(name: str, address: str) -> dict[str, Any]:
    return {"Name": name, "Address": address, "Ports": ["502"], "Check": "none"}


@starts_from(server_and_client)
def test_no_declaration_leads_a_machine_beyond_its_bounds(federation: Federation) -> None:
    s1 = federation["s1"]
    c1 = federation["c1"]
    records = c1.network.records
    records["plc.test"] = "192.168.1.20"
    for node in ("s1", "c1"):
        s1.run(f"machines grant -devices 0.0.0.0/0 {node}")
    declare(s1, "dc1", named("plc", "plc.test"), named("box", c1.address), named("x", "none.test"))
    federation.until(lambda: dialled(s1) == {"plc": "192.168.1.20", "box": c1.address})
    federation.until(lambda: dialled(c1) == {"plc": "192.168.1.20"})
    federation.until(lambda: "c1: none.test does not resolve" in states(s1, "dc1")["x"][1])
    assert f"c1: {c1.address} is an address of this machine" in states(s1, "dc1")["box"][1]
    assert "not served: none.test does not resolve" in c1.as_root("status").output
    assert len(s1.get("/v1/catalog/service/plc-sidecar-proxy")) == 2
    assert configured_members(c1) == {"plc-sidecar-proxy"}
    authorizer = c1.wait(c1.agent.access.authorizer(c1.agent.tokens.agent), unit="agent")
    assert (authorizer.service_write("plc"), authorizer.service_write("web")) == (True, False)

    for address, reason in {
        c1.address: "an address of this machine",
        "169.254.10.1": "link-local",
        "127.0.0.1": "the serving machine itself",
    }.items():
        records["plc.test"] = address
        federation.until(lambda reason=reason: reason in listed(c1)["plc"]["Reason"])  # type: ignore[misc]
        assert dialled(c1) == {}

    records["plc.test"] = "192.168.2.20"
    federation.until(lambda: dialled(c1) == {"plc": "192.168.2.20"})
    assert c1.as_root(f"setup -device-networks {NETWORK}")
    federation.until(lambda: dialled(c1) == {})
    assert f"-device-networks {NETWORK}" in listed(c1)["plc"]["Reason"]

    # `setup` keeps its bounds when it is repeated, and cannot widen those of the centre.
    assert c1.as_root("setup")
    federation.sleep(5)
    assert dialled(c1) == {}
    s1.run(f"machines grant -devices {NETWORK} c1")
    assert c1.as_root("setup -device-networks all")
    federation.until(lambda: f"outside its networks ({NETWORK})" in listed(c1)["plc"]["Reason"])
    s1.run("machines withdraw -devices c1")
    federation.until(lambda: not listed(c1))


@starts_from(hub_and_branch)
def test_a_printed_entry_adopts_devices_which_then_outlast_a_reboot_without_the_centre(
    federation: Federation,
) -> None:
    hub = federation["s1"]
    box = federation["t1"]
    records = box.network.records
    records |= {"plc.test": box.address, "hmi.test": box.address}  # It refuses without a timeout.
    hub.run("machines grant dc2/t1 plc hmi")
    federation.sleep(5)
    for options in (
        "plc -external plc.test:502,161/udp -check-interval 5m -tag ${line} -meta hall-no=3",
        f"hmi -external hmi.test:443 -protocol http -check /health -tls-pin {PIN}",
    ):
        assert box.as_root(f"services add {options}")
    records |= {"plc.test": "192.168.1.20", "hmi.test": "192.168.1.21"}
    before = sidecars(box)
    federation.until(lambda: "hmi.test" in hub.try_run("machines devices -entry dc2").output)
    path = federation.directory / "dc2.hcl"
    path.write_text(hub.run("machines devices -entry dc2"))
    assert "loses its -allow-user" in path.read_text()
    hub.run(f"machines grant -devices {NETWORK} dc2/t1")
    hub.run(f"config write {path}")

    served = {"plc": "192.168.1.20", "hmi": "192.168.1.21"}
    federation.until(lambda: dialled(box) == served)
    for name, sidecar in sidecars(box).items():
        assert sidecar.port == before[name].port
        assert sidecar.proxy.config.items() >= before[name].proxy.config.items()
    plc = box.agent.local.service("plc")
    assert (plc.tags, plc.meta["hall-no"]) == (["${line}"], "3")
    assert box.agent.registrations.runner.spec("service:plc").interval_s == 300
    assert "is declared at the centre" in box.as_root("services add plc").output

    # The file of `hmi` is still there, and must not undo its removal.
    declare(hub, "dc2", device("plc"), named("scale", "hmi.test"))
    served = {"plc": "192.168.1.20", "scale": "192.168.1.21"}
    federation.until(lambda: dialled(box) == served)
    ports = {name: row.port for name, row in sidecars(box).items()}
    federation.cut_link("dc1", "dc2")
    del records["hmi.test"]
    box.power_off()
    box.power_on()
    federation.sleep(30)
    assert dialled(box) == served
    assert {name: row.port for name, row in sidecars(box).items()} == ports
    assert configured_members(box) == {"plc-sidecar-proxy", "scale-sidecar-proxy"}
    assert "first run" in box.as_root("services add hmi").output


@pytest.mark.ci
@starts_from(server_and_client)
def test_a_replacement_leaves_its_predecessors_device_to_the_entry(federation: Federation) -> None:
    s1 = federation["s1"]
    c1 = federation["c1"]
    s1.run("machines grant c1 plc")
    assert c1.as_root("services add plc -external 192.168.1.20:502")
    federation.until(lambda: "192.168.1.20" in s1.try_run("machines devices -entry dc1").output)
    c1.lose_disk()
    federation.sleep(60)
    declare(s1, "dc1", device("plc", 30))
    c1.power_on()
    federation.join(c1, federation.invite("dc1", f"-replace c1 -devices {NETWORK}"))
    federation.until(lambda: dialled(c1) == {"plc": "192.168.1.30"})
    restored = c1.as_root("services restore")
    assert restored, restored.output

    declare(s1, "dc1")
    federation.until(lambda: not dialled(c1))
    assert "no services to restore" in c1.as_root("services restore").output


@pytest.mark.nightly
def test_declared_devices_cost_an_idle_site_no_traffic(federation: Federation) -> None:
    def idle_bytes_per_s() -> float:
        federation.sleep(200)
        meter.take()
        federation.sleep(900)
        _, sizes = mean_usage(meter.take(), ["dc2"], 900)
        return sum(sizes.values())

    with WanMeter(federation.network).installed() as meter:
        add_hub(federation)
        add_sites(federation, ["dc2"], branches=["dc2"])
        hub = federation.server()
        (box,) = federation.of("dc2")
        without_devices = idle_bytes_per_s()
        hub.run(f"machines grant -devices {NETWORK} dc2/{box.name}")
        declare(hub, "dc2", *(device(f"plc{n}", n, "502,161/udp", Check="none") for n in (1, 2, 3)))
        federation.until(lambda: len(sidecars(box)) == 3)
        with_devices = idle_bytes_per_s()
        assert 0 < with_devices < without_devices * 1.05
