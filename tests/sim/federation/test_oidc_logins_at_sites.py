"""A person signs in at any site, and a branch gains nothing by it that works elsewhere.

See docs/design/certificates.md.
"""

import pytest

from proconsul.net.http import json_client
from tests.sim.federation.layouts import client_in_secondary, starts_from, three_servers_and_client
from tests.support.oidc_support import Provider
from tests.support.simulation.federation import Federation
from tests.support.simulation.people import CALLBACK, begin, configure, finish
from tests.support.simulation.wiretap import Wiretap

SELF = "/v1/acl/token/self"
LOGOUT = "/v1/acl/logout"


@pytest.fixture
def provider(monkeypatch: pytest.MonkeyPatch) -> Provider:
    provider = Provider()
    monkeypatch.setattr(json_client, "fetch", provider.fetch)
    return provider


def client_in_branch(federation: Federation) -> None:
    federation.add_datacenter("dc1", s1="server,gateway")
    federation.add_branch("dc2", t1="server,gateway", c1="client")


@starts_from(client_in_branch)
def test_a_branch_gets_only_its_own_copy_of_the_token(
    federation: Federation, provider: Provider
) -> None:
    hub = federation["s1"]
    till = federation["c1"]
    configure(hub, provider)
    tap = Wiretap(federation, "dc2")
    callback = begin(till, provider)
    assert b"another client" in hub.http("POST", CALLBACK, callback, "").body
    copy = finish(till, callback)
    assert till.get(SELF, copy["SecretID"])["Description"] == "person ada@example.com"
    assert till.http("GET", "/v1/kv/price", token=copy["SecretID"]).status == 404
    assert not hub.http("GET", SELF, token=copy["SecretID"])
    real = hub.get(f"/v1/acl/token/{copy['AccessorID']}")
    assert not real["Local"]
    secrets = {"real": real["SecretID"].encode(), "copy": copy["SecretID"].encode()}
    assert [*tap.find(secrets)] == ["copy"]

    colleague = finish(hub, begin(hub, provider))["SecretID"]
    derived = federation.secret_in("dc2", colleague)
    federation.until(lambda: till.http("GET", SELF, token=derived))
    assert b"not from a sign-in at dc2" in till.http("POST", LOGOUT, token=derived).body
    assert till.http("POST", LOGOUT, token=copy["SecretID"])
    refused = till.http("POST", CALLBACK, begin(till, provider, groups=["hub"]), "")
    assert b"grant nothing in dc2" in refused.body
    assert [row["SecretID"] for row in hub.get("/v1/acl/tokens?authmethod=staff")] == [colleague]


@starts_from(client_in_branch)
def test_a_removed_person_whom_the_provider_accepts_signs_in_at_a_branch_again(
    federation: Federation, provider: Provider
) -> None:
    hub = federation["s1"]
    till = federation["c1"]
    configure(hub, provider)
    finish(till, begin(till, provider))
    assert "CAN SIGN IN AGAIN" in hub.run("people remove ada@example.com")
    assert till.get(SELF, finish(till, begin(till, provider))["SecretID"])


@starts_from(client_in_secondary)
def test_a_token_from_a_secondary_works_there_immediately(
    federation: Federation, provider: Provider
) -> None:
    configure(federation.server("dc1"), provider)
    client = next(machine for machine in federation.of("dc2") if not machine.is_server)
    secret = finish(client, begin(client, provider))["SecretID"]
    assert client.http("GET", "/v1/kv/price", token=secret).status == 404
    assert federation.server("dc1").get(SELF, secret)
    assert client.http("POST", LOGOUT, token=secret)


@pytest.mark.ci
@starts_from(three_servers_and_client)
def test_a_new_leader_finishes_a_sign_in(federation: Federation, provider: Provider) -> None:
    leader = federation.leader("dc1")
    client = next(machine for machine in federation.of("dc1") if not machine.is_server)
    configure(leader, provider)
    callback = begin(client, provider)
    leader.power_off()
    federation.until(lambda: client.http("PUT", "/v1/kv/elected"))
    secret = finish(client, callback)["SecretID"]

    provider.is_down = True
    assert b"the provider is down" in client.http("POST", CALLBACK, callback, "").body
    assert client.get(SELF, secret)
    assert client.put("/v1/acl/policy", {"Name": "by-root"})
