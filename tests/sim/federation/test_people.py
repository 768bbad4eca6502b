"""People get short, marked certificates, and a removal ends them in every site.

See docs/design/certificates.md.
"""

import asyncio
import re
from collections.abc import Callable
from functools import partial
from typing import Any
from unittest import mock

import pytest

from proconsul.acl.remote_rows import AclRemoteError
from proconsul.acl.resolver import TokenResolver
from proconsul.cluster.server_meta import parse_server
from proconsul.domain.mesh.ca.types import CASignRequest, IssuedCert
from proconsul.federation.sync.replica import UnitReplica
from proconsul.mesh.ca.branch import BranchCa
from proconsul.mesh.ca.leaf_request import LeafRequest, signing_request
from proconsul.mesh.envoy.names import caller_hints, datacenter_hint, source_hint
from proconsul.pki.anchors import markers_in
from proconsul.pki.certificates import facts_of, load_certificate
from proconsul.rpc import methods
from tests.sim.federation.layouts import (
    clients_in_both,
    hub_and_branch,
    member_and_branch,
    one_server,
    server_and_client,
    starts_from,
)
from tests.support.simulation.federation import Federation
from tests.support.simulation.forger import HeldCall, stolen_leaf
from tests.support.simulation.people import LEAF, add, delete_token, leaf_of
from tests.support.simulation.services import AddedService
from tests.support.simulation.thief import Thief

ENDED_S = 5
PEOPLE = source_hint("people")


@starts_from(clients_in_both)
def test_a_removal_after_a_logout_ends_her_calls_and_colleagues_reconnect(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    desk = federation["c2"]
    ssh = AddedService(federation["c1"], "ssh")
    web = AddedService(desk, "web")
    for source in "people", "web":
        s1.run(f"intention create {source} ssh")
    ada = add(desk, "-role dial ada")
    saved = leaf_of(desk, ada)
    of_colleague = leaf_of(desk, add(desk, "-role dial bob"))
    held = federation.until(lambda: HeldCall(saved, ssh, PEOPLE))
    unrelated = HeldCall(stolen_leaf(web), ssh, source_hint("web"))
    anchors = s1.get("/v1/agent/connect/ca/anchors")

    delete_token(s1, ada)
    federation.sleep(ENDED_S)
    assert held
    assert s1.get("/v1/agent/connect/ca/anchors") == anchors

    output = desk.run("people remove ada")
    assert output.startswith("This closes the OPEN CONNECTIONS")
    assert "Arrived in 2 of 2 sites" in output
    federation.sleep(ENDED_S)
    assert not any([held, HeldCall(saved, ssh, PEOPLE), HeldCall(saved, ssh)])
    assert all([unrelated, HeldCall(of_colleague, ssh, PEOPLE)])

    assert HeldCall(leaf_of(desk, add(desk, "-role dial ada")), ssh, PEOPLE)
    assert not HeldCall(saved, ssh, PEOPLE)


@starts_from(clients_in_both)
def test_a_name_with_an_apostrophe_is_removed_in_another_site_too(federation: Federation) -> None:
    desk = federation["c2"]
    ssh = AddedService(federation["c1"], "ssh")
    federation["s1"].run("intention create people ssh")
    output = desk.run('people add -wait 10s -role dial "O\'Neill@example.com"')
    saved = leaf_of(desk, output.splitlines()[0])
    held = federation.until(lambda: HeldCall(saved, ssh, PEOPLE))
    (removal,) = re.findall("`proconsul (people remove .*?)`", output)
    desk.run(removal)
    federation.sleep(ENDED_S)
    assert not any([held, HeldCall(saved, ssh, PEOPLE)])


@pytest.mark.parametrize("signer", [pytest.param("s1", marks=pytest.mark.ci), "t1"])
@starts_from(hub_and_branch)
def test_a_removal_holds_on_both_sides_of_a_branchs_border(
    federation: Federation, signer: str
) -> None:
    s1 = federation["s1"]
    home = federation[signer].datacenter
    callees = AddedService(s1, "db"), AddedService(federation["t1"], "till")
    for callee in callees:
        s1.run(f"intention create dc:{home}/people {callee.name}")

    def calls(leaf: IssuedCert) -> list[HeldCall]:
        return [HeldCall(leaf, callee, datacenter_hint(home)) for callee in callees]

    for _ in range(2):
        saved = leaf_of(federation[signer], add(s1, "-role dial ada"))
        federation.until(lambda leaf=saved: all(calls(leaf)), ENDED_S)
        held = calls(saved)
        s1.run("people remove ada")
        federation.sleep(ENDED_S)
        assert not any([*held, *calls(saved)])


@starts_from(server_and_client)
def test_a_removal_can_keep_connections_and_outlasts_a_restore(federation: Federation) -> None:
    s1 = federation["s1"]
    ssh = AddedService(s1, "ssh")
    s1.run("intention create people ssh")
    ada = add(s1, "-role dial ada")
    snapshot = federation.snapshot("dc1")
    saved = leaf_of(federation["c1"], ada)
    held = federation.until(lambda: HeldCall(saved, ssh, PEOPLE))
    assert "ada" in s1.run("people list")

    assert "STAY" in s1.run("people remove -keep-connections ada")
    s1.run(f"snapshot restore {snapshot}")
    federation.sleep(ENDED_S)
    assert held
    assert not HeldCall(saved, ssh, PEOPLE)
    assert s1.http("GET", "/v1/catalog/nodes", token=ada).status == 403
    assert "ada" not in s1.run("people list")

    s1.run("people remove ada")
    federation.sleep(ENDED_S)
    assert not held


@starts_from(one_server)
def test_a_restore_revives_no_deleted_token_that_a_fast_clock_has_dated_after_her_removal(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    s1.clock_offset_s = 3600
    ada = add(s1, "-role dial ada")
    s1.clock_offset_s = 0
    snapshot = federation.snapshot("dc1")
    delete_token(s1, ada)
    s1.run("people remove ada")
    s1.run(f"snapshot restore {snapshot}")
    assert s1.http("GET", "/v1/catalog/nodes", token=ada).status == 403
    assert leaf_of(s1, add(s1, "-role dial ada"))


@starts_from(one_server)
def test_her_certificate_names_her_and_ends_within_an_hour_and_with_her_token(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    for arguments, life_s in (
        ("-role dial", 3600),
        ("-role admin", 3600),
        ("-role dial -expires 5m", 360),
    ):
        pem = leaf_of(s1, add(s1, f"{arguments} ada")).cert_pem
        validity = facts_of(pem).validity
        assert life_s - 10 < validity.ends_s - validity.begins_s <= life_s
        assert any(
            marker.endswith("@people.invalid") for marker in markers_in(load_certificate(pem))
        )


@starts_from(one_server)
def test_the_role_that_dials_gives_no_leaf_to_a_token_that_names_nobody(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    s1.run("people roles")
    for token in {"Description": "ada"}, {"Description": "person ada", "Local": True}:
        body = token | {"Roles": [{"Name": "people-dial"}]}
        secret = s1.http("PUT", "/v1/acl/token", body).json()["SecretID"]
        assert s1.http("GET", f"{LEAF}/people", token=secret).status == 403


@starts_from(one_server)
def test_an_update_cannot_hide_her_token_from_her_removal(federation: Federation) -> None:
    s1 = federation["s1"]
    accessor = s1.get("/v1/acl/token/self", add(s1, "ada"))["AccessorID"]
    path = f"/v1/acl/token/{accessor}"
    promoted = {"Policies": [{"Name": "global-management"}]}
    for description in "", "person ada (on call)", "person bob":
        assert b"must stay" in s1.http("PUT", path, promoted | {"Description": description}).body
    s1.run(f"acl token update -id {accessor} -policy-name global-management")


@starts_from(one_server)
def test_an_administrator_gets_no_unmarked_leaf_if_her_token_cannot_be_looked_up(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    secret = add(s1, "-role admin ada")
    with (
        mock.patch.object(TokenResolver, "peek", return_value=(False, None)),
        mock.patch.object(TokenResolver, "roles_of", side_effect=AclRemoteError("no route")),
    ):
        assert not s1.http("GET", f"{LEAF}/web", token=secret)


@starts_from(server_and_client)
def test_a_modified_client_gets_no_other_identity_and_changes_nothing(
    federation: Federation,
) -> None:
    s1, c1 = federation.machines.values()
    secret = add(s1, "-role dial ada")
    domain = s1.get("/v1/agent/connect/ca/roots")["TrustDomain"]
    client = Thief(c1)

    def signed(method: Any, **identity: Any) -> Any:
        _, csr = signing_request(LeafRequest("dc1", **identity), domain)
        request = CASignRequest(datacenter="dc1", csr=csr, token=secret)
        return client.call(s1, method, request, client.identities[0])

    leaf = signed(methods.CONNECT_CA_SIGN, service="people")
    assert leaf.validity.ends_s - leaf.validity.begins_s <= 3600
    others = (
        {"service": "web"},
        {"service": "People"},
        {"agent": "c1"},
        {"is_gateway": True},
        {"is_server": True},
    )
    for method in methods.CONNECT_CA_SIGN, methods.CONNECT_CA_SIGN_INTERMEDIATE:
        assert not any(signed(method, **identity) for identity in others)
    for command in (
        "acl token list", "acl token create -policy-name global-management", "intention create people db",
        "services register -name people", "federation invite dc9", "machines grant c1 web", "keyring -list",
        "connect ca get-config", "peering generate-token -name x", "kv put a b", "snapshot save x.snap",
    ):  # fmt: skip
        assert "denied" in c1.try_run(command, token=secret).output, command


def hub_and_three_sites(federation: Federation) -> None:
    hub_and_branch(federation)
    federation.add_branch("dc3", u1="server,gateway")
    federation.add_datacenter("dc4", v1="server,gateway")


@pytest.mark.nightly
@pytest.mark.parametrize("signer", [pytest.param("s1", marks=pytest.mark.nightly), "t1"])
@starts_from(hub_and_three_sites)
def test_a_sign_in_with_its_certificate_costs_idle_sites_as_much_as_one_token(
    federation: Federation, signer: str
) -> None:
    s1 = federation["s1"]
    s1.run("people roles")
    idle = [row for row in federation.machines.values() if row not in (s1, federation[signer])]
    stores = [machine.agent.core.server.context.store for machine in idle]

    def changed_by(action: Callable[[], object]) -> set[str]:
        """Returns the tables that change in the idle sites, except for the periodic one."""
        federation.sleep(ENDED_S)
        before = [set(store.tables.index.items()) for store in stores]
        action()
        federation.sleep(ENDED_S)
        news = (store.tables.index.items() - old for store, old in zip(stores, before, strict=True))
        return {name for rows in news for name, _ in rows} - {"coordinates"}

    federation.sleep(30)
    of_token = changed_by(lambda: s1.run("acl token create -role-name people-dial"))
    record = s1.agent.core.server.context.membership.current
    of_person = changed_by(lambda: leaf_of(federation[signer], add(s1, "-role dial ada")))
    assert of_person == of_token == {"acl-tokens"}
    assert s1.agent.core.server.context.membership.current == record


@starts_from(hub_and_branch)
def test_what_a_branch_signs_while_it_is_cut_off_ends_when_it_returns(
    federation: Federation,
) -> None:
    s1, t1 = federation.machines.values()
    till = AddedService(t1, "till")
    s1.run("intention create dc:dc2/people till")
    ada = add(s1, "-role dial ada")
    federation.cut([s1], [t1])
    federation.cut([t1], [s1])
    assert "Not yet: dc2" in s1.run("people remove ada")
    saved = leaf_of(t1, ada)
    held = federation.until(lambda: HeldCall(saved, till, datacenter_hint("dc2")))
    federation.heal()
    federation.until(lambda: not held, 60)
    assert not HeldCall(saved, till, datacenter_hint("dc2"))


@pytest.mark.parametrize("copier", [BranchCa, UnitReplica])
@starts_from(hub_and_branch)
def test_a_removal_has_not_arrived_in_a_branch_that_lacks_the_anchors_or_has_her_token(
    federation: Federation, copier: Any
) -> None:
    s1 = federation["s1"]
    add(s1, "-role dial ada")
    commit = copier.commit

    async def slowly(*arguments: Any) -> None:
        await asyncio.sleep(10)
        await commit(*arguments)

    with mock.patch.object(copier, "commit", slowly):
        assert "Not yet: dc2" in s1.run("people remove ada")
        assert "Arrived in 2 of 2 sites" in s1.run("people remove -wait 30s ada")


@starts_from(one_server)
def test_she_gets_no_leaf_beside_a_server_that_could_not_remove_her(federation: Federation) -> None:
    s1 = federation["s1"]
    secret = add(s1, "-role dial ada")
    tags = {
        "role": "consul",
        "build": "1.16.4:",
        "port": "8300",
        "vsn": "2",
        "id": "s2",
        "dc": "dc1",
    }
    replicas = s1.agent.core.server.context.replicas
    replicas.joining = parse_server("s2", "127.0.0.2", tags)
    assert b"cannot remove people" in s1.http("GET", f"{LEAF}/people", token=secret).body
    replicas.joining = None
    assert leaf_of(s1, secret)


@starts_from(one_server)
def test_each_role_reads_the_reports_and_only_the_administrator_removes(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    secrets = {role: add(s1, f"-role {role} {role}") for role in ("read", "dial", "admin")}
    for secret in secrets.values():
        s1.run("federation status", token=secret)
        with mock.patch("os.geteuid", return_value=1000):
            for command in "status", "status dc1":
                assert s1.try_run(command, token=secret).output.startswith("dc1")
    assert s1.http("GET", f"{LEAF}/people", token=secrets["read"]).status == 403
    assert s1.http("GET", f"{LEAF}/web", token=secrets["dial"]).status == 403
    for command in "people list", "people remove read", "people add eve":
        assert "denied" in s1.try_run(command, token=secrets["dial"]).output
    assert "themselves" in s1.try_run("people remove admin", token=secrets["admin"]).output
    assert "Nothing was changed" in s1.run("people remove -dry-run read")
    s1.run("people remove dial", token=secrets["admin"])
    people = s1.get("/v1/operator/people")["People"]
    assert [(row["Name"], row["Roles"]) for row in people] == [
        ("admin", ["people-admin"]),
        ("read", ["people-read"]),
    ]
    assert "person dial" not in s1.run("acl token list")


@pytest.mark.parametrize("signer", [pytest.param("s1", marks=pytest.mark.ci), "t1"])
@starts_from(hub_and_branch)
def test_the_expiry_of_his_last_token_closes_only_the_identity_as_which_he_has_dialled(
    federation: Federation, signer: str
) -> None:
    s1 = federation["s1"]
    home = federation[signer].datacenter
    callees = AddedService(s1, "db"), AddedService(federation["t1"], "till")

    def calls(secret: str, identity: str) -> list[HeldCall]:
        leaf = leaf_of(federation[signer], secret, identity)
        hints = caller_hints(identity, home)
        for callee in callees:
            s1.run(f"intention create -replace dc:{home}/{identity} {callee.name}")
        return [federation.until(partial(HeldCall, leaf, row, *hints), ENDED_S) for row in callees]

    of_bob = calls(add(s1, "-role dial bob"), "people")
    add(s1, "-identity vendor -expires 1m carl")
    of_carl = calls(add(s1, "-identity vendor -expires 2m carl"), "vendor")
    assert "shares an identity with carl" in s1.try_run("people add -identity vendor dan").output
    assert "shares" not in s1.try_run("people add -identity own eve").output
    federation.sleep(90)
    assert all(of_carl)
    federation.until(lambda: not any(of_carl), 60)
    federation.sleep(ENDED_S)
    assert all(of_bob)
    assert re.search(r"carl +people-dial-vendor +expired", s1.run("people list"))


@pytest.mark.nightly
@starts_from(member_and_branch)
def test_an_expiry_closes_nothing_for_sites_that_are_away_until_they_name_his_identity(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    db = AddedService(s1, "db")
    secret = add(s1, "-identity vendor -expires 2m carl")
    of_bob = add(s1, "-role dial bob")
    held = {}
    for machine in (federation["t1"], federation["u1"]):
        for token, identity in ((secret, "vendor"), (of_bob, "people")):
            s1.run(f"intention create dc:{machine.datacenter}/{identity} db")
            hints = caller_hints(identity, machine.datacenter)
            call = partial(HeldCall, leaf_of(machine, token, identity), db, *hints)
            held[machine.datacenter, identity] = federation.until(call, ENDED_S)
        machine.stop("agent")
    federation.sleep(240)
    assert all(held.values())
    for name in ("t1", "u1"):
        federation[name].restart("agent")
    federation.until(lambda: not (held["dc2", "vendor"] or held["dc3", "vendor"]), 90)
    assert all([held["dc2", "people"], held["dc3", "people"]])


@pytest.mark.parametrize("desk", ["s1", "c1"])
@starts_from(server_and_client)
def test_a_native_service_refuses_her_leaf_after_her_removal(
    federation: Federation, desk: str
) -> None:
    s1 = federation["s1"]
    s1.run("intention create people ssh")
    domain = s1.get("/v1/agent/connect/ca/roots")["TrustDomain"]

    def new_leaf(name: str) -> IssuedCert:
        return leaf_of(federation[desk], add(s1, f"-role dial {name}"))

    def authorize(leaf: IssuedCert) -> dict[str, Any]:
        body = {
            "Target": "ssh",
            "ClientCertURI": f"spiffe://{domain}/ns/default/dc/dc1/svc/people",
            "ClientCertSerial": leaf.serial_number,
        }
        return s1.http("POST", "/v1/agent/connect/authorize", body).json()

    saved = new_leaf("ada")
    of_colleague = new_leaf("bob")
    assert authorize(saved)["Authorized"]

    s1.run("people remove ada")
    federation.sleep(ENDED_S)
    assert authorize(of_colleague)["Authorized"]
    assert authorize(new_leaf("ada"))["Authorized"]
    assert authorize(saved) == {
        "Authorized": False,
        "Reason": "The certificate was issued to a person who was removed",
    }
