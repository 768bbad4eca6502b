"""What an operator reads after the usual mistakes with a site's declared devices."""

from tests.sim.federation.layouts import server_and_client, starts_from
from tests.support.simulation.declared_devices import (
    NETWORK,
    declare,
    device,
    states,
    try_declare,
)
from tests.support.simulation.federation import Federation

FAR = {"Name": "far", "Address": "192.168.2.9", "Ports": ["22"]}
OUTSIDE = f"c1: 192.168.2.9 is outside its networks ({NETWORK})"


@starts_from(server_and_client)
def test_a_write_says_what_nobody_will_serve_and_what_it_removes(federation: Federation) -> None:
    s1 = federation["s1"]
    hmi = device("hmi", 21, "80,5900-5902")
    assert "Warning: No machine of dc1 is named" in try_declare(s1, "dc1", hmi).output
    misspelt = try_declare(s1, "dc9", hmi).output
    assert "No datacenter dc9" in misspelt
    assert "No machine" not in misspelt

    s1.run(f"machines grant -devices {NETWORK} c1")
    assert "Warning" not in try_declare(s1, "dc1", hmi, device("plc")).output
    written = try_declare(s1, "dc1", device("hmi", 21, "80,5900"), FAR).output
    assert f"Warning: No machine of dc1 may serve far ({OUTSIDE})" in written
    assert "dc1 loses plc, hmi/5901, hmi/5902." in written

    assert "does not serve hmi." in s1.try_run("machines grant -devices 192.168.2.0/24 c1").output
    assert "Warning" not in s1.try_run("machines grant -devices 192.168.0.0/16 dc1/c1").output


@starts_from(server_and_client)
def test_mesh_why_says_why_a_declared_device_is_not_served(federation: Federation) -> None:
    s1 = federation["s1"]
    c1 = federation["c1"]
    s1.run(f"machines grant -devices {NETWORK} c1")
    declare(s1, "dc1", FAR)
    assert 'No service "far"' not in s1.try_run("intention create admin far").output

    assert OUTSIDE in s1.try_run("mesh why admin far").output
    assert "other is not registered in dc1" in s1.try_run("mesh why admin other").output

    # Only the machine knows its own address, and reports the refusal as a failing instance.
    s1.run(f"machines grant -devices {NETWORK},{c1.address} c1")
    declare(s1, "dc1", device("own", Address=c1.address))
    federation.until(lambda: "an address of this machine" in states(s1, "dc1")["own"][1])
    assert "an address of this machine" in s1.try_run("mesh why admin own").output
    federation.sleep(30)
    status = s1.status().output
    assert "does not serve 1 of its 1" in status
    assert "own has no healthy instance" not in status


@starts_from(server_and_client)
def test_the_centre_soon_learns_why_a_new_device_fails_its_check(federation: Federation) -> None:
    s1 = federation["s1"]
    s1.run(f"machines grant -devices {NETWORK} c1")
    declare(s1, "dc1", device("plc"))
    federation.sleep(30)
    [check] = s1.get("/v1/health/checks/plc")
    assert "192.168.1.20:502" in check["Output"]
