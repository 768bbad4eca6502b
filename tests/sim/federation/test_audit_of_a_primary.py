"""The audit log of a primary: it records replicated secrets, and does not hinder a restore."""

import re

from tests.sim.federation.layouts import starts_from, two_datacenters
from tests.support.audit_support import find_events
from tests.support.everything.options import write_settings
from tests.support.simulation.federation import Federation


@starts_from(two_datacenters)
def test_an_empty_primary_records_its_bootstrap_and_its_restore(federation: Federation) -> None:
    s1 = federation["s1"]
    s1.put("/v1/kv/kept", 7)
    snapshot = federation.snapshot("dc1")
    s1.lose_state()
    write_settings(["audit"], s1.directory, is_server=True)
    s1.data.joinpath("bootstrap-once").touch()
    s1.power_on()
    federation.until(lambda: b"lost its state" in s1.http("GET", "/v1/kv/kept").body)
    federation.until(lambda: s1.get("/v1/status/leader"))
    (secret,) = re.findall(r"SecretID: +(\S+)", s1.run("acl bootstrap", token=""))
    s1.run(f"snapshot restore {snapshot}", token=secret)
    assert federation.until(lambda: s1.get("/v1/kv/kept?raw")) == 7
    for endpoint in ("/v1/acl/bootstrap", "/v1/snapshot"):
        assert find_events(s1.data / "audit.json", request={"endpoint": endpoint})


@starts_from(two_datacenters)
def test_the_primary_records_that_a_secondary_has_received_a_token(federation: Federation) -> None:
    s1 = federation["s1"]
    write_settings(["audit"], s1.directory, is_server=True)
    s1.restart()
    token = federation.until(lambda: s1.put("/v1/acl/token", {"Description": "copied"}))
    received = {"secrets_of": [token["AccessorID"]]}
    request = {"endpoint": "Replication.Changes"}
    federation.until(lambda: find_events(s1.data / "audit.json", request=request, object=received))
