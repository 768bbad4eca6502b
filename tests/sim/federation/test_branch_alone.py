"""A branch issues its own tokens, and works without the centre (docs/design/branches.md)."""

from unittest import mock

import pytest

from tests.sim.federation.layouts import (
    hub_and_branch,
    starts_from,
)
from tests.support.simulation.administration import (
    accepts,
    administrator,
    certificates_of,
    join_locally,
    secrets_of,
    states_at,
)
from tests.support.simulation.federation import Federation
from tests.support.simulation.services import AddedService

DAY_S = 86400


@starts_from(hub_and_branch)
def test_the_tokens_and_the_administrator_of_a_branch_count_only_there(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    local = administrator(t1)
    assert local in secrets_of(t1)
    for secret in secrets_of(t1):
        assert t1.get("/v1/acl/token/self", secret)["Local"]
        assert not accepts(s1, secret)
    for command in (
        "federation invite dc1",
        "federation invite dc3",
        "machines grant dc1/s1 web",
        "machines revoke -force dc1/s1",
    ):
        assert "only its own machines: run this in dc1" in t1.try_run(command, token=local).output
    made = t1.put("/v1/operator/federation/invitation", {"Datacenter": "dc2"}, local)["ID"]
    assert made not in s1.run("federation invitations")
    s1.run(f"federation revoke -datacenter dc2 {made}")
    assert "revoked" in s1.run("federation invitations -datacenter dc2")
    gateway = (t1.config / "tokens/gateway").read_text().strip()
    entry = {
        "Node": "t1",
        "SkipNodeUpdate": True,
        "Service": {"Service": "mesh-gateway", "ID": "b"},
    }
    t1.put("/v1/catalog/register", {"Node": "other", "Address": "10.2.0.99"}, local)
    assert t1.http("PUT", "/v1/catalog/register", entry, gateway)
    assert t1.http("PUT", "/v1/catalog/register", entry | {"Node": "other"}, gateway).status == 403


@pytest.mark.ci
@starts_from(hub_and_branch)
def test_a_branch_keeps_its_protocol_until_the_centre_writes_one(federation: Federation) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    path = "/v1/config/service-defaults/"
    AddedService(t1, "till", options="-protocol http")
    s1.put("/v1/config", {"Kind": "service-defaults", "Name": "other", "Protocol": "tcp"})
    federation.until(lambda: t1.get(path + "other"))
    assert t1.get(path + "till")["Protocol"] == "http"
    assert s1.http("GET", path + "till").status == 404
    s1.put("/v1/config", {"Kind": "service-defaults", "Name": "till", "Protocol": "grpc"})
    federation.until(lambda: t1.get(path + "till")["Protocol"] == "grpc")
    refused = t1.as_root("services add till -port 80 -protocol http")
    assert "the centre has written its service-defaults" in refused.output


@pytest.mark.nightly
@starts_from(hub_and_branch)
def test_a_branch_works_for_weeks_without_the_centre(federation: Federation) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    local = administrator(t1)
    s1.run("intention create till scanner")
    s1.run("intention create till stock")
    c1 = federation.add("dc2", "c1", "client")
    till = AddedService(c1, "till", ["stock.dc2", "scanner.dc2"])
    stock = AddedService(t1, "stock")
    federation.until(lambda: till.calls(stock))
    certificates = certificates_of(t1, c1)

    federation.cut_link("dc1", "dc2")
    for _ in range(4):  # Leaves last for 3 days, and the certificates of agents for 30.
        federation.network.started_at += 6 * DAY_S
        for machine in t1, c1:
            machine.power_off()
            machine.power_on()
        federation.until(lambda: till.calls(stock))
    federation.until(lambda: certificates.isdisjoint(certificates_of(t1, c1)))
    c2 = join_locally(t1, "c2", "client")
    t1.run("machines grant c2 scanner", token=local)
    scanner = AddedService(c2, "scanner")
    federation.until(lambda: till.calls(scanner))
    assert c2.dig("stock.service.consul") == [t1.address]

    federation.heal()
    federation.until(s1.status)
    federation.until(t1.status)
    assert states_at(s1)["c2"] == "active"
    assert till.calls(scanner)


@pytest.mark.nightly
@starts_from(hub_and_branch)
def test_the_local_administrator_works_without_the_centre(federation: Federation) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    federation.until(s1.status)
    federation.cut_link("dc1", "dc2")
    first = administrator(t1)
    assert t1.as_root("acl recover")
    local = administrator(t1)
    c2 = join_locally(t1, "c2", "client", "-service scanner")
    scanner = AddedService(c2, "scanner", options="-protocol http")
    for command in "services drain -force scanner", "services undrain scanner":
        # Simulated proxies have no admin interface.
        with mock.patch("proconsul.host.drain.maintenance._running_envoy", return_value=None):
            result = c2.as_root(command)
        assert result, result.output
    assert "dc1" in t1.as_root("status").output
    snapshot = federation.directory / "dc2.snap"
    for command in (
        "kv put price 1",
        "catalog services",
        "acl token create -local -service-identity till",
        "machines list",
        "federation invitations",
        f"snapshot save {snapshot}",
        f"acl token delete -id {t1.get('/v1/acl/token/self', first)['AccessorID']}",
        "kv put price 2",
        f"snapshot restore {snapshot}",
    ):
        t1.run(command, token=local)
    assert t1.run("kv get price", token=local).strip() == "1"
    scanner.remove()
    assert t1.http("GET", "/v1/config/service-defaults/scanner").status == 404

    for command in (
        "intention create till stock",
        "config delete -kind service-defaults -name till",
        "acl policy create -name own",
        "acl token create -service-identity till",
    ):
        began = federation.now
        output = c2.try_run(command, token=local).output
        assert "is a branch" in output
        assert "dc1" in output
        assert federation.now - began < 1

    assert "Not yet: dc1" in t1.try_run("machines revoke c2", token=local).output
    assert not any(accepts(t1, secret) for secret in (first, scanner.token, *secrets_of(c2)))
    federation.machines.pop("c2").power_off()
    join_locally(t1, "t2", "server")
    assert "Revoked dc2/t2" in t1.try_run("machines revoke t2", token=local).output
    federation.machines.pop("t2").power_off()
    join_locally(t1, "t3", "server")
    federation.until(lambda: federation.has_all_voters("dc2"))
    federation.heal()
    federation.until(s1.status)
    assert states_at(s1) == {
        "s1": "active",
        "t1": "active",
        "t2": "revoked",
        "t3": "active",
        "c2": "revoked",
    }


@pytest.mark.nightly
@starts_from(hub_and_branch)
def test_a_branch_can_allow_calls_that_the_centre_has_not_foreseen(federation: Federation) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    central = AddedService(s1, "stock")
    federation.until(s1.status)
    federation.cut_link("dc1", "dc2")
    till = AddedService(t1, "till", ["stock.dc2", "stock.dc1"])
    stock = AddedService(t1, "stock")
    federation.sleep(15)
    assert not till.calls(stock)
    (t1.config / "local.hcl").write_text('default_intention_policy = "allow"')
    t1.restart()
    federation.until(lambda: till.calls(stock))
    federation.heal()
    report = federation.until(s1.status).output
    assert "-separate" not in report
    assert not till.calls(central)
    s1.run("intention create -deny till stock")
    federation.until(lambda: not till.calls(stock))


@pytest.mark.nightly
@starts_from(hub_and_branch)
def test_a_branch_that_is_cut_off_is_not_advised_to_take_over(federation: Federation) -> None:
    federation.until(federation["s1"].status)
    federation["s1"].run("tls ca rotate")
    federation.cut_link("dc1", "dc2")
    report = federation["t1"].status().output
    assert "firewall" in report
    assert "promote" not in report
