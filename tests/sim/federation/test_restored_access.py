"""A restore gives back access only if the operator says so, in the primary and in all other sites."""

import json
import shutil
from pathlib import Path

import pytest

from tests.sim.federation.layouts import (
    hub_and_branch,
    member_and_branch,
    one_server,
    starts_from,
    two_datacenters,
)
from tests.sim.federation.test_change_history import changes
from tests.support.simulation.federation import Federation
from tests.support.simulation.logins import login_method
from tests.support.simulation.machine import Machine
from tests.support.simulation.shared_keys import await_keys, share, write

WEB = {"ServiceIdentities": [{"ServiceName": "web"}], "Description": "leaked"}


def knows(machine: Machine, secret: str) -> bool:
    return bool(machine.http("GET", "/v1/acl/token/self", token=secret))


def allows(machine: Machine) -> bool:
    return "Allowed" in machine.try_run("intention check vendor db").output


def open_access(primary: Machine) -> tuple[str, str]:
    """Creates an intention, and returns the accessor and the secret of a new token."""
    primary.run("intention create vendor db")
    token = primary.put("/v1/acl/token", WEB)
    return token["AccessorID"], token["SecretID"]


def take_access_away(primary: Machine, accessor: str) -> None:
    primary.run(f"acl token delete -accessor-id {accessor}")
    primary.run("intention delete vendor db")


@starts_from(one_server)
def test_a_restore_that_would_give_back_access_waits_for_a_choice(federation: Federation) -> None:
    s1 = federation["s1"]
    accessor, secret = open_access(s1)
    s1.run("kv put price 3")
    snapshot = federation.snapshot("dc1")
    take_access_away(s1, accessor)
    s1.run("kv put price 5")

    refusal = s1.try_run(f"snapshot restore {snapshot}")
    assert refusal.status == 1
    preview = s1.run(f"snapshot restore -dry-run -access=restore {snapshot}")
    for output in (refusal.output, preview):
        assert f"yes added token {accessor} leaked" in " ".join(output.split())
        assert "yes added intention vendor => db allow" in " ".join(output.split())
    assert "-access=keep" in refusal.output
    assert s1.http("PUT", "/v1/snapshot", snapshot.read_bytes()).status == 409
    assert (s1.run("kv get price").strip(), knows(s1, secret), allows(s1)) == ("5", False, False)

    s1.run(f"snapshot restore -access=keep {snapshot}")
    assert (s1.run("kv get price").strip(), knows(s1, secret), allows(s1)) == ("3", False, False)

    assert accessor in s1.run(f"snapshot restore -access=restore {snapshot}")
    assert (knows(s1, secret), allows(s1)) == (True, True)

    federation.sleep(3)
    kept, restored = changes(s1, Action="Snapshot.Restore")
    assert kept["Summary"].endswith("kept the present access")
    assert restored["Summary"].startswith("restored a snapshot")
    assert restored["Accessor"] == s1.get("/v1/acl/token/self")["AccessorID"]
    assert f'~ added token "{accessor}" "leaked"' in restored["Difference"]


@starts_from(one_server)
def test_a_restore_reports_a_name_that_is_not_utf8(federation: Federation) -> None:
    s1 = federation["s1"]
    snapshot = federation.snapshot("dc1")
    s1.put("/v1/connect/intentions/exact?source=caf%e9&destination=db", {"Action": "allow"})
    report = s1.http("PUT", "/v1/snapshot?access=restore", snapshot.read_bytes())
    assert report.status == 200
    assert [row["Name"] for row in json.loads(report.body)["Differences"]] == ["caf\ufffd => db"]


@starts_from(one_server)
def test_unchanged_rows_and_new_grants_raise_no_question(federation: Federation) -> None:
    s1 = federation["s1"]
    rule = {"Action": "allow", "HTTP": {"PathPrefix": "/", "Methods": [], "Header": []}}
    config = {"protocol": "http", "limits": {"share": 0.5, "names": []}}
    for entry in (
        {"Kind": "proxy-defaults", "Name": "global", "Config": config, "Meta": {}},
        {"Kind": "service-resolver", "Name": "db", "Subsets": {"a": {}}, "Failover": {}},
        {
            "Kind": "service-intentions",
            "Name": "db",
            "Sources": [{"Name": "a", "Permissions": [rule]}],
        },
        {
            "Kind": "api-gateway",
            "Name": "in",
            "Listeners": [{"Name": "a", "Port": 80, "Protocol": "http"}],
        },
    ):
        s1.put("/v1/config", entry)
    s1.put("/v1/acl/role", {"Name": "none", "Policies": [], "NodeIdentities": []})
    snapshot = federation.snapshot("dc1")
    federation.sleep(5)
    assert s1.put("/v1/snapshot/dry-run", snapshot.read_bytes())["Differences"] == []
    _, secret = open_access(s1)
    assert s1.run(f"snapshot restore {snapshot}").strip() == "Restored snapshot"
    assert (knows(s1, secret), allows(s1)) == (False, False)


@pytest.mark.parametrize("flag", ["", "-access=keep", "-access=restore"])
@starts_from(one_server)
def test_the_present_logins_stay_and_raise_no_question(federation: Federation, flag: str) -> None:
    s1 = federation["s1"]
    login = login_method(s1, "local")
    ended = login()
    snapshot = federation.snapshot("dc1")
    s1.run("logout", token=ended)
    of_pod = login()
    s1.run(f"snapshot restore {flag} {snapshot}")
    assert (knows(s1, ended), knows(s1, of_pod)) == (False, True)


@pytest.mark.ci
@starts_from(member_and_branch)
def test_all_sites_follow_the_choice_of_the_primary(federation: Federation) -> None:
    s1 = federation["s1"]
    servers = [federation.server(name) for name in ("dc1", "dc2", "dc3")]
    accessor, secret = open_access(s1)
    s1.run("kv put price 3")
    snapshot = federation.snapshot("dc1")
    take_access_away(s1, accessor)
    s1.run("kv delete price")
    later = s1.put("/v1/acl/token", WEB)["SecretID"]

    def access(token: str) -> set[bool]:
        return {knows(one, federation.secret_in(one.datacenter, token)) for one in servers}

    s1.run(f"snapshot restore -access=keep {snapshot}")
    federation.sleep(15)
    assert (access(secret), access(later), set(map(allows, servers))) == ({False}, {True}, {False})
    assert s1.run("kv get price").strip() == "3"
    federation.until(s1.status)

    s1.run(f"snapshot restore -access=restore {snapshot}")
    federation.until(lambda: access(secret) == {True} and all(map(allows, servers)))
    assert access(later) == {False}


@pytest.mark.parametrize(
    "_site",
    [
        pytest.param("full member", marks=[starts_from(two_datacenters), pytest.mark.ci]),
        pytest.param("branch", marks=starts_from(hub_and_branch)),
    ],
)
def test_a_site_that_is_cut_off_gets_no_access_back_from_its_own_snapshot(
    federation: Federation, _site: str
) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    accessor, secret = open_access(s1)
    secret = federation.secret_in("dc2", secret)
    local = t1.put("/v1/acl/token", WEB | {"Local": True})
    t1.run("kv put till 1")
    federation.until(lambda: knows(t1, secret) and allows(t1))
    snapshot = federation.snapshot("dc2")
    take_access_away(s1, accessor)
    t1.run(f"acl token delete -accessor-id {local['AccessorID']}")
    t1.run("kv delete till")
    federation.until(lambda: not (knows(t1, secret) or allows(t1)))
    federation.cut_link("dc1", "dc2")

    refusal = t1.try_run(f"snapshot restore {snapshot}")
    assert refusal.status == 1
    assert all(name in refusal.output for name in (accessor, local["AccessorID"], "vendor => db"))
    t1.run(f"snapshot restore -access=keep {snapshot}")
    assert t1.run("kv get till").strip() == "1"
    assert not any([knows(t1, secret), knows(t1, local["SecretID"]), allows(t1)])

    federation.heal()
    t1.run(f"snapshot restore -access=restore {snapshot}")
    federation.until(lambda: knows(t1, local["SecretID"]) and not (knows(t1, secret) or allows(t1)))


@pytest.mark.ci
@starts_from(hub_and_branch)
def test_kept_entries_go_on_working_with_the_restored_data(federation: Federation) -> None:
    s1 = federation["s1"]
    write(s1, {"prices/apple": "3"})
    snapshot = federation.snapshot("dc1")
    share(s1, Datacenters=["dc2"])
    write(s1, {"prices/apple": "5"})
    await_keys(federation["t1"], {"prices/apple": "5"})
    gateway = {"Kind": "terminating-gateway", "Name": "out", "Services": [{"Name": "bank"}]}
    s1.put("/v1/config", gateway)
    stored = s1.get("/v1/config/terminating-gateway/out")

    s1.run(f"snapshot restore -access=keep {snapshot}")

    await_keys(federation["t1"], {"prices/apple": "3"})
    assert s1.get("/v1/catalog/gateway-services/out")[0]["Service"]["Name"] == "bank"
    assert s1.put(f"/v1/config?cas={stored['ModifyIndex']}", gateway) is True


@pytest.mark.ci
@starts_from(two_datacenters)
def test_the_snapshot_of_another_datacenter_needs_its_own_flag(federation: Federation) -> None:
    s1 = federation["s1"]
    s1.run("kv put site dc1")
    federation["t1"].run("kv put site dc2")
    snapshot = shutil.copy(federation.snapshot("dc2"), federation.directory / "backup.snap")

    for flag in ("-force", "-dry-run", "-access=keep", "-access=restore"):
        refusal = s1.try_run(f"snapshot restore {flag} {snapshot}")
        assert refusal.status == 1
        assert 'of the datacenter "dc2", and dc1 already has keys.' in refusal.output
    assert s1.run("kv get site").strip() == "dc1"

    s1.run(f"snapshot restore -foreign -access=keep {snapshot}")
    assert s1.run("kv get site").strip() == "dc2"


@starts_from(two_datacenters)
def test_a_lost_primary_with_other_sites_is_set_up_only_after_a_choice(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    option = f"-from-snapshot {federation.snapshot('dc1')}"
    s1.lose_disk()
    refusal = s1.set_up(option)
    assert refusal.status == 1
    assert refusal.output.index("(dc2), promote it") < refusal.output.index("add -access=restore")
    assert "no access to keep" in s1.set_up(f"{option} -access=keep").output
    assert "would ask" in s1.set_up(f"{option} -dry-run").output
    assert not s1.data.exists()
    assert s1.set_up(f"{option} -access=restore")


@starts_from(two_datacenters)
def test_a_new_policy_may_restrict_a_local_token_of_another_site(federation: Federation) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    s1.put("/v1/acl/policy", {"Name": "keys", "Rules": 'key_prefix "" { policy = "write" }'})
    snapshot = federation.snapshot("dc1")
    s1.put("/v1/acl/policy", {"Name": "no-pay", "Rules": 'key_prefix "pay" { policy = "read" }'})
    token = {"Local": True, "Policies": [{"Name": "keys"}, {"Name": "no-pay"}]}
    federation.until(lambda: t1.try_run("acl policy read -name no-pay"))
    secret = t1.put("/v1/acl/token", token)["SecretID"]

    result = s1.try_run(f"snapshot restore {snapshot}")

    federation.sleep(5)
    assert t1.http("PUT", "/v1/kv/pay", b"1", token=secret).status == 403
    assert "yes removed policy no-pay" in " ".join(result.output.split())


@starts_from(one_server)
def test_an_outdated_checkout_stays_outdated_after_a_restore(
    federation: Federation, tmp_path: Path
) -> None:
    s1 = federation["s1"]
    policy = tmp_path / "policy"
    outdated = tmp_path / "outdated"
    policy.mkdir()

    def apply(*names: str) -> None:
        sources = [{"Name": name, "Action": "allow"} for name in names]
        entry = {"Kind": "service-intentions", "Name": "db", "Sources": sources}
        (policy / "db.json").write_text(json.dumps(entry))
        s1.run(f"config apply {policy}")

    apply("web")
    snapshot = federation.snapshot("dc1")
    apply("web", "vendor")
    shutil.copytree(policy, outdated)
    apply("web", "mail")

    s1.run(f"snapshot restore {snapshot}")

    assert "lacks that change" in s1.try_run(f"config apply {outdated}").output
    assert not allows(s1)
    s1.run(f"config apply {policy}")
    assert "Allowed" in s1.run("intention check mail db")


@pytest.mark.parametrize(
    "_site",
    [
        pytest.param("full member", marks=starts_from(two_datacenters)),
        pytest.param("branch", marks=[starts_from(hub_and_branch), pytest.mark.ci]),
    ],
)
def test_a_lost_secondary_gets_its_local_tokens_back_only_after_a_choice(
    federation: Federation, _site: str
) -> None:
    t1 = federation["t1"]
    without_any = f"-from-snapshot {federation.snapshot('dc2')}"
    local = t1.put("/v1/acl/token", WEB | {"Local": True})
    snapshot = federation.snapshot("dc2")
    t1.run(f"acl token delete -accessor-id {local['AccessorID']}")
    t1.lose_disk()

    refusal = t1.set_up(f"-from-snapshot {snapshot}")

    assert refusal.status == 1
    assert refusal.output.index(local["AccessorID"]) < refusal.output.index("add -access=restore")
    assert not t1.data.exists()
    assert "-access" not in t1.set_up(f"{without_any} -dry-run").output
    federation.rebuild(t1, snapshot)
    federation.until(lambda: knows(t1, local["SecretID"]))
