"""The address, version and last contact in `machines list`."""

import platform
import ssl
from datetime import datetime
from typing import Any

import pytest

from proconsul import VERSION
from tests.sim.federation.layouts import clients_in_both, starts_from
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine


def contacts(machine: Machine, token: str | None = None) -> dict[str, Any]:
    listed = machine.get("/v1/operator/machines?contacts", token)["Machines"]
    return {row["Node"]: row["Contact"] for row in listed}


@starts_from(clients_in_both)
def test_a_contact_needs_permission_to_read_the_node(federation: Federation) -> None:
    client = federation["c1"]
    rules = 'operator = "read"\nnode "c2" { policy = "read" }'
    client.put("/v1/acl/policy", {"Name": "c2", "Rules": rules})
    secret = client.put("/v1/acl/token", {"Policies": [{"Name": "c2"}]})["SecretID"]
    hidden = {
        "Status": "not-checked",
        "Address": "",
        "Version": "",
        "LastSeen": "",
        "Restart": None,
        "Python": "",
        "OpenSSL": "",
    }
    shown = hidden | {
        "Restart": [],
        "Status": "connected",
        "Address": federation["c2"].address,
        "Version": VERSION,
        "Python": platform.python_version(),
        "OpenSSL": ssl.OPENSSL_VERSION.split()[1],
    }
    expected = {"s1": hidden, "c1": hidden, "t1": hidden, "c2": shown}
    federation.until(lambda: contacts(client, secret) == expected)
    head, *rows = (line.split()[-2:] for line in client.run("machines list -detailed").splitlines())
    assert head == ["Python", "OpenSSL"]
    assert rows == [[shown["Python"], shown["OpenSSL"]]] * len(expected)


@pytest.mark.nightly
@starts_from(clients_in_both)
def test_the_last_contact_follows_a_failure_a_return_and_an_outage(federation: Federation) -> None:
    client = federation["c1"]
    failing = federation["c2"]
    failed_at = datetime.fromisoformat(client.put("/v1/acl/token", {})["CreateTime"])
    failing.power_off()
    federation.sleep(60)
    contact = contacts(client)["c2"]
    assert 0 < (datetime.fromisoformat(contact["LastSeen"]) - failed_at).total_seconds() < 30
    assert f"{failing.address} {VERSION} - unreachable since" in " ".join(
        client.run("machines list").split()
    )

    failing.power_on()
    federation.until(
        lambda: (
            contacts(client)["c2"]
            == contact | {"Status": "connected", "LastSeen": "", "Restart": []}
        )
    )
    client.run("machines revoke dc2/c2")
    assert contacts(client)["c2"] is None

    federation.cut_link("dc1", "dc2")
    started = federation.now
    found = contacts(client)
    assert federation.now - started < 2.5
    assert (found["s1"]["Status"], found["t1"]["Status"]) == ("connected", "datacenter-unreachable")
    assert found["t1"]["LastSeen"]
