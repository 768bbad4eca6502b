"""What an operator reads after the usual mistakes with a site's declared devices."""

from tests.sim.federation.layouts import server_and_client, starts_from
from tests.support.simulation.declared_devices import NETWORK, declare, device, try_declare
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


@starts_from(server_and_client)
def test_mesh_why_says_why_a_declared_device_is_not_served(federation: Federation) -> None:
    s1 = federation["s1"]
    s1.run(f"machines grant -devices {NETWORK} c1")
    declare(s1, "dc1", FAR)
    assert 'No service "far"' not in s1.try_run("intention create admin far").output

    assert OUTSIDE in s1.try_run("mesh why admin far").output
    assert "other is not registered in dc1" in s1.try_run("mesh why admin other").output
