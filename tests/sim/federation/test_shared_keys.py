"""Keys that the primary shares with other datacenters (docs/design/replication.md)."""

import asyncio
import re
from functools import partial
from typing import Any
from unittest import mock

import pytest

from proconsul.domain.errors import UnknownMethodError
from proconsul.domain.federation.sync import ChangesRequest, KnownRows
from proconsul.domain.kv import sharing
from proconsul.rpc import methods
from proconsul.server.replication.source import Primary
from tests.sim.federation.layouts import hub_and_branch, starts_from, two_datacenters
from tests.support.simulation.branch_attacker import BranchAttacker
from tests.support.simulation.federation import Federation
from tests.support.simulation.key_costs import KeyCosts
from tests.support.simulation.machine import Machine
from tests.support.simulation.many_sites import add_hub, add_sites
from tests.support.simulation.replicas import assert_equal_replicas, server_of
from tests.support.simulation.shared_keys import (
    PREFIX,
    await_keys,
    end_sharing,
    entry,
    findings_at,
    is_read_only,
    keys_at,
    operations,
    share,
    write,
)
from tests.support.simulation.wan_meter import WanMeter
from tests.support.simulation.wiretap import Wiretap

SHARING = "/v1/internal/key-sharing"
PRICES = {"prices/apple": "3", "prices/pear": "4"}


def two_relays_and_branch(federation: Federation) -> None:
    federation.add_datacenter("dc1", s1="server,gateway")
    federation.add_datacenter("dc2", t1="server,gateway")
    federation.set_relays("dc1", "dc2")
    federation.add_branch("dc3", u1="server,gateway", u2="client")


def token_with(federation: Federation, rules: str) -> str:
    server = federation.server()
    policy = server.put("/v1/acl/policy", {"Name": f"p{abs(hash(rules))}", "Rules": rules})
    return server.put("/v1/acl/token", {"Policies": [{"ID": policy["ID"]}]})["SecretID"]


def share_prices(federation: Federation, *servers: str, **fields: object) -> None:
    write(federation.server(), PRICES)
    share(federation.server(), **fields)
    for name in servers:
        await_keys(federation[name], PRICES)


@starts_from(hub_and_branch)
def test_a_branch_has_a_read_only_copy_until_the_sharing_ends(federation: Federation) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    share_prices(federation, "t1", Datacenters=None, AllBranches=True)
    session = s1.put("/v1/session/create", {})["ID"]
    assert s1.put(f"/v1/kv/prices/apple?acquire={session}&flags=7", b"5")
    s1.run("kv delete prices/pear")
    await_keys(t1, {"prices/apple": "5"}, 2)
    (row,) = t1.get("/v1/kv/prices/apple")
    assert (row["Flags"], row["LockIndex"], row.get("Session")) == (7, 0, None)
    local = t1.put("/v1/session/create", {})["ID"]
    for refused in (
        t1.http("PUT", "/v1/kv/prices/new"),
        t1.http("PUT", f"/v1/kv/prices/apple?acquire={local}"),
        t1.http("DELETE", "/v1/kv/?recurse"),
        t1.http("PUT", "/v1/txn", operations({"own": "1", "prices/apple": None})),
        s1.http("PUT", "/v1/kv/prices/new?dc=dc2"),
    ):
        assert refused.status in (403, 409)
        assert b"read-only copy of those in dc1" in refused.body
    assert t1.put("/v1/kv/prices", b"not under the prefix")
    for query in "key=prices/new", "key=&recurse":
        shared = {"ReadOnly": "", "Prefixes": [PREFIX], "CopiedTo": ["dc2"]}
        assert s1.get(f"{SHARING}?{query}") == shared
        for copy in t1.get(f"{SHARING}?{query}"), s1.get(f"{SHARING}?{query}&dc=dc2"):
            assert "read-only copy of those in dc1" in copy["ReadOnly"]
    assert not any(t1.get(f"{SHARING}?key=prices").values())
    end_sharing(s1)
    s1.run("kv delete -recurse prices/")
    federation.until(lambda: not is_read_only(t1), 5)
    assert keys_at(t1) == {"prices/apple": "5"}


@starts_from(hub_and_branch)
def test_sharing_needs_operator_write_and_the_whole_prefix(federation: Federation) -> None:
    s1 = federation["s1"]
    operator = 'operator = "write"\n'
    keys = 'key_prefix "prices/" { policy = "write" }\n'
    hole = 'key "prices/cost" { policy = "read" }'
    allowed = token_with(federation, operator + keys)
    weak = [token_with(federation, rules) for rules in (operator, keys, operator + keys + hole)]
    for token in weak:
        assert s1.http("PUT", "/v1/config", entry(), token).status == 403
    assert s1.http("PUT", "/v1/config", entry(), allowed)
    for query, statuses in (
        ("key=prices/cost", [403, 200, 200]),
        ("key=prices/&recurse", [403, 200, 403]),
    ):
        assert [
            s1.http("GET", f"{SHARING}?{query}", token=each).status for each in weak
        ] == statuses
    for token in weak:
        assert s1.http("DELETE", "/v1/config/shared-keys/prices", token=token).status == 403
    assert s1.http("PUT", "/v1/config", entry(Prefix="prices"), allowed).status == 403
    for prefix, reason in (("", b"empty"), ("pri", b"overlaps"), ("prices/a/", b"overlaps")):
        assert reason in s1.http("PUT", "/v1/config", entry(Name="other", Prefix=prefix)).body
    assert s1.http("DELETE", "/v1/config/shared-keys/prices", token=allowed)
    assert not server_of(s1).store.tables.shared_prefixes


@starts_from(hub_and_branch)
def test_a_hostile_branch_gets_no_other_key(federation: Federation) -> None:
    s1 = federation["s1"]
    tap = Wiretap(federation, "dc2")
    hidden = {"pricesecret": "beside-the-prefix", "wages/boss": "for-another-site"}
    write(s1, hidden | {"prices/ours": "for-this-branch"})
    share(s1, Name="wages", Prefix="wages/", Datacenters=["dc9"], Meta={"branches": "*"})
    share(s1, Datacenters=["dc2", "other-shop"])
    await_keys(federation["t1"], {"prices/ours": "for-this-branch"})
    attacker = BranchAttacker(federation["t1"], federation.token)
    served = server_of(s1).store.tables.shared_prefixes
    known = [KnownRows(prefix, was_original=True) for prefix in ("", "prices", *served)]
    received = b"".join(
        attacker.call(
            s1,
            methods.KVS_SHARED_CHANGES,
            ChangesRequest(token=federation.token, datacenter="dc1", site=site, known=known),
        ).received
        for site in ("dc2", "dc9", "dc1", "", "*")
    )
    assert b"prices/" in received
    assert b"wages" not in received
    texts = [*hidden.values(), "wages/", "other-shop", "for-this-branch"]
    assert [*tap.find({text: text.encode() for text in texts})] == ["for-this-branch"]


@starts_from(two_datacenters)
def test_a_full_member_needs_its_replication_token(federation: Federation) -> None:
    share_prices(federation, "t1")
    reader = token_with(federation, 'operator = "write"\nacl = "read"')
    attacker = BranchAttacker(federation["t1"], "")
    for token, is_served in (("", False), (reader, False), (federation.token, True)):
        request = ChangesRequest(token=token, datacenter="dc1", site="dc2")
        attempt = attacker.call(federation["s1"], methods.KVS_SHARED_CHANGES, request)
        assert (attempt.error is None) == is_served


@starts_from(hub_and_branch)
def test_local_keys_are_replaced_only_on_request(federation: Federation) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    own = {"prices/apple": "3", "prices/local": "9"}
    write(t1, own)
    share_prices(federation)
    federation.sleep(2)
    assert "differ is 1" in findings_at(s1)["dc2", "keys-conflict"]
    assert keys_at(t1) == own
    t1.run("kv delete prices/local")
    await_keys(t1, PRICES, 2)
    share(s1, Datacenters=["dc1"])
    federation.until(lambda: not is_read_only(t1), 2)
    assert t1.put(f"/v1/kv/prices/apple?acquire={t1.put('/v1/session/create', {})['ID']}", b"3")
    share(s1)
    federation.sleep(2)
    assert not is_read_only(t1)
    write(t1, own)
    share(s1, OverwriteLocalKeys=True)
    await_keys(t1, PRICES, 2)
    assert not server_of(t1).store.tables.locks


@starts_from(hub_and_branch)
def test_nothing_is_deleted_until_the_primarys_generation_is_verified(
    federation: Federation,
) -> None:
    t1 = federation["t1"]
    share_prices(federation, "t1")
    primary = server_of(t1).context.primary
    verify_generation = primary._verify_generation

    async def time_out() -> None:
        raise TimeoutError

    primary._verify_generation = time_out
    federation["s1"].run("kv delete -recurse prices/")
    federation.sleep(3)
    assert keys_at(t1) == PRICES
    primary._verify_generation = verify_generation
    await_keys(t1, {}, 10)


@pytest.mark.ci
@starts_from(hub_and_branch)
def test_status_names_a_site_that_lags_and_it_catches_up_without_tombstones(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    share_prices(federation, "t1")

    def write_constantly() -> None:
        for number in range(400):
            write(s1, {"prices/busy": str(number)})
            federation.sleep(0.04)
        write(s1, {"prices/busy": None})

    def expect_no_lag() -> None:
        federation.sleep(13)
        assert not findings_at(s1)

    federation.network.kernel.run_concurrently(write_constantly, expect_no_lag)
    await_keys(t1, PRICES)
    federation.cut_link("dc1", "dc2")
    write(s1, {"prices/apple": None, "prices/plum": "1"})
    federation.sleep(15)
    assert findings_at(s1)["dc2", "keys-lag"].endswith("to be up to date in dc2")
    assert "to be up to date in dc2" in " ".join(s1.status().output.split())
    t1.restart()
    s1.restart()
    await_keys(t1, PRICES)
    assert is_read_only(t1)
    federation.until(lambda: s1.put("/v1/kv/probe"))
    federation.sleep(1000)
    assert not server_of(s1).store.tables.tombstones
    federation.heal()
    await_keys(t1, {"prices/pear": "4", "prices/plum": "1"})
    assert not findings_at(s1)


@pytest.mark.ci
@starts_from(hub_and_branch)
def test_a_restore_rewinds_copies_and_one_from_before_the_entry_ends_the_sharing(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    unshared = federation.snapshot("dc1")
    share_prices(federation, "t1")
    shared = federation.snapshot("dc1")
    of_branch = federation.snapshot("dc2")
    later = {"prices/apple": "5", "prices/plum": "1"}
    write(s1, later | {"prices/pear": None})
    await_keys(t1, later)
    t1.run(f"snapshot restore -access=restore {of_branch}")
    await_keys(t1, later)
    s1.run(f"snapshot restore -access=restore {shared}")
    await_keys(t1, PRICES, 10)
    s1.run(f"snapshot restore -access=restore {unshared}")
    federation.until(lambda: not is_read_only(t1), 10)
    assert (keys_at(s1), keys_at(t1)) == ({}, PRICES)


@pytest.mark.ci
@starts_from(two_relays_and_branch)
def test_a_planned_promotion_loses_no_acknowledged_write(federation: Federation) -> None:
    s1, t1, u2 = (federation[name] for name in ("s1", "t1", "u2"))
    share_prices(federation, "t1", "u2")
    before = federation.snapshot("dc2")
    session = s1.put("/v1/session/create", {"Behavior": "delete"})["ID"]
    assert s1.put(f"/v1/kv/prices/apple?acquire={session}", b"3")
    acknowledged = dict(PRICES)

    def write_until_refused() -> None:
        for number in range(1000):
            if not s1.http("PUT", f"/v1/kv/prices/{number}", b"1"):
                return
            acknowledged[f"prices/{number}"] = "1"
            federation.sleep(0.02)

    federation.network.kernel.run_concurrently(
        write_until_refused, lambda: federation.promote("dc2")
    )
    assert len(acknowledged) > 3
    s1.put(f"/v1/session/destroy/{session}")
    assert b"those in dc2" in s1.http("PUT", "/v1/kv/prices/a").body
    federation.until(lambda: t1.put("/v1/kv/prices/new", b"1"), 5)
    for machine in (t1, s1, u2):
        await_keys(machine, acknowledged | {"prices/new": "1"})
    t1.run(f"snapshot restore {before}")
    for machine in (t1, s1, u2):
        await_keys(machine, PRICES)


def _assert_follows(federation: Federation, *copies: Machine) -> None:
    primary = federation.server()
    federation.until(
        lambda: primary.http("PUT", "/v1/kv/prices/apple", str(federation.now).encode())
    )
    for machine in copies:
        await_keys(machine, keys_at(primary))
        assert is_read_only(machine)
    assert not findings_at(primary)


@starts_from(two_datacenters)
def test_a_former_primary_holds_a_copy_although_the_entry_omits_it(federation: Federation) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    share_prices(federation, "t1", Datacenters=["dc2"], AllBranches=True)
    federation.promote("dc2")
    _assert_follows(federation, s1)
    share(t1, Datacenters=None, AllBranches=True, Prefix="prices")
    _assert_follows(federation, s1)
    end_sharing(t1)
    federation.until(lambda: s1.http("PUT", "/v1/kv/prices/own", b"1"), 5)
    share(t1, Name="renamed", Datacenters=["dc2"], OverwriteLocalKeys=True)
    federation.until(lambda: ("dc1", "keys-conflict") in findings_at(t1), 5)
    s1.run("kv delete prices/own")
    _assert_follows(federation, s1)
    end_sharing(t1, "renamed")
    share(t1, Datacenters=["dc1"], Prefix="prices")
    _assert_follows(federation, s1)
    share(t1, Datacenters=["dc2"], Prefix="prices")
    federation.until(lambda: not is_read_only(s1), 5)
    share(t1, Datacenters=["dc2"])
    federation.sleep(2)
    assert not is_read_only(s1)


def _shares_only_with_dc3(machine: Machine) -> bool:
    """Reads the site's own copy of the entry."""
    (copy,) = machine.get(f"/v1/config/shared-keys?dc={machine.datacenter}")
    return copy["Datacenters"] == ["dc3"]


@pytest.mark.nightly
@pytest.mark.parametrize("force", [False, True])
@pytest.mark.parametrize(
    "members",
    [
        {"Datacenters": ["*"]},
        {"Datacenters": ["dc2", "dc3"]},
        {"Datacenters": ["dc2"], "AllBranches": True},
    ],
)
@starts_from(two_relays_and_branch)
def test_each_former_primary_follows_through_a_promotion_and_back(
    federation: Federation, members: dict[str, object], force: bool
) -> None:
    s1, t1, u1 = (federation[name] for name in ("s1", "t1", "u1"))
    share_prices(federation, "t1", "u1", **members)
    for former, target in ((s1, "dc2"), (t1, "dc1")):
        if force:
            former.power_off()
        federation.until(partial(federation.promote, target, force=force))
        former.power_on()
        federation.until(federation.server().status, 180)
        _assert_follows(federation, former, u1)
        if "*" not in members["Datacenters"]:
            share(federation.server(), Datacenters=["dc3"])  # It now omits the next former primary.
            federation.until(partial(_shares_only_with_dc3, former), 5)  # before a power cut


@pytest.mark.ci
@starts_from(two_datacenters)
def test_a_former_primary_that_is_confined_gets_only_what_an_entry_gives_it(
    federation: Federation,
) -> None:
    share_prices(federation, "t1", Datacenters=["dc2"])
    federation.promote("dc2")
    _assert_follows(federation, federation["s1"])
    federation.confine("dc1")
    write(federation["t1"], {"prices/secret": "1"})
    federation.sleep(30)
    assert "prices/secret" not in keys_at(federation["s1"])


@starts_from(two_datacenters)
def test_promoting_a_site_without_a_copy_suspends_the_sharing(federation: Federation) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    share_prices(federation, Datacenters=["dc1"], OverwriteLocalKeys=True)
    assert "will be suspended" in " ".join(federation.promote("dc2").split())
    share(t1, OverwriteLocalKeys=True)
    federation.sleep(5)
    assert [*findings_at(t1)] == [("dc2", "keys-suspended")]
    assert keys_at(s1) == PRICES
    assert is_read_only(s1)


@pytest.mark.ci
@pytest.mark.parametrize("remedy", ["promote", "import"])
@starts_from(two_relays_and_branch)
def test_a_suspended_sharing_resumes_by_its_remedies(federation: Federation, remedy: str) -> None:
    s1, t1, u2 = (federation[name] for name in ("s1", "t1", "u2"))
    share_prices(federation, "u2", Datacenters=["dc3"])
    federation.promote("dc2")
    federation.sleep(20)
    assert keys_at(s1) == keys_at(u2) == PRICES
    assert is_read_only(u2)
    if remedy == "promote":
        federation.promote("dc1")
    else:
        write(t1, PRICES)
        end_sharing(t1)
        share(t1, Datacenters=["dc3"])
        federation.sleep(5)
    federation.until(lambda: federation.server().put("/v1/kv/prices/new", b"1"), 5)
    await_keys(u2, PRICES | {"prices/new": "1"})
    assert not findings_at(federation.server())


@pytest.mark.ci
@pytest.mark.parametrize(
    ("lagging", "is_renewed"),
    [
        ("t1", False),
        ("u1", False),
        pytest.param("t1", True, marks=pytest.mark.nightly),
        pytest.param("u1", True, marks=pytest.mark.nightly),
    ],
)
@starts_from(two_relays_and_branch)
def test_a_forced_promotion_deletes_no_key_that_the_new_primary_missed(
    federation: Federation, lagging: str, is_renewed: bool
) -> None:
    s1, t1, u1 = (federation[name] for name in ("s1", "t1", "u1"))
    share_prices(federation, "t1", "u1", OverwriteLocalKeys=True)
    federation[lagging].power_off()
    if is_renewed:
        end_sharing(s1)
        share(s1, OverwriteLocalKeys=True)
    write(s1, {"prices/late": "1"})
    latest = PRICES | {"prices/late": "1"}
    await_keys(u1 if lagging == "t1" else t1, latest)
    s1.power_off()
    federation[lagging].power_on()
    federation.until(lambda: federation.promote("dc2", force=True))
    s1.power_on()
    federation.until(lambda: t1.put("/v1/kv/prices/apple", b"5"))
    if lagging == "t1":
        diverged = {("dc1", "keys-diverged"), ("dc3", "keys-diverged")}
        federation.until(lambda: diverged <= findings_at(t1).keys())
        assert "(keys-diverged)" in t1.try_run("federation status dc3").output
        assert keys_at(s1) == keys_at(u1) == latest
        write(t1, latest)
        federation.sleep(5)
        write(t1, {"prices/apple": "5"})
    for machine in (s1, u1):
        await_keys(machine, latest | {"prices/apple": "5"}, 120)


@pytest.mark.nightly
@starts_from(two_relays_and_branch)
def test_a_forced_promotion_loses_a_deletion_that_the_new_primary_missed(
    federation: Federation,
) -> None:
    s1, t1, u1 = (federation[name] for name in ("s1", "t1", "u1"))
    share_prices(federation, "t1", "u1")
    t1.power_off()
    write(s1, {"prices/pear": None})
    await_keys(u1, {"prices/apple": "3"})
    s1.power_off()
    t1.power_on()
    federation.until(lambda: federation.promote("dc2", force=True))
    await_keys(u1, PRICES, 120)


@pytest.mark.ci
def test_each_server_sees_transactions_whole_during_a_large_transfer(
    federation: Federation,
) -> None:
    (s1,) = federation.add_datacenter("dc1", s1="server,gateway")
    servers = federation.add_branch("dc2", t1="server,gateway", t2="server", t3="server")
    for number in range(40):
        s1.put(f"/v1/kv/prices/large{number}", bytes([65 + number]) * 250_000)
    pair = ("prices/a", "stock/z")
    write(s1, dict.fromkeys(pair, "0"))
    share(s1, Name="stock", Prefix="stock/")
    share(s1)
    seen = set()
    for number in range(1, 150):
        write(s1, dict.fromkeys(pair, str(number)))
        if number == 5:
            federation.leader("dc2").restart()
        federation.sleep(0.1)
        for machine in servers:
            if keys := _rows(machine):
                first, second = (keys.get(key) for key in pair)
                seen.add(keys.count(PREFIX))
                assert first is None or first.value == second.value
    assert seen == {0, 41}
    await_keys(servers[0], keys_at(s1))
    assert_equal_replicas(federation)


def _rows(machine: Machine) -> Any:
    try:
        return server_of(machine).store.tables.kvs
    except AttributeError, KeyError:  # It is starting.
        return None


@pytest.mark.nightly
def test_the_cost_follows_the_change(federation: Federation) -> None:
    spokes = ["dc2", "dc3"]
    with WanMeter(federation.network).installed() as meter:
        add_hub(federation)
        add_sites(federation, spokes, branches=spokes[1:])
        costs = KeyCosts(federation, meter, spokes)
        assert 500_000 < costs.first_copy(10_000) < 1_500_000
        assert 500 < costs.one_change() < 5000
        assert 0 < costs.idle(640)[0] < 4
        assert costs.return_after_restart() < 20_000


@starts_from(hub_and_branch)
def test_a_prefix_beyond_the_limit_is_suspended_until_it_shrinks(federation: Federation) -> None:
    s1 = federation["s1"]
    share_prices(federation, "t1")
    with mock.patch.object(sharing, "KEYS_MAX", 2):
        write(s1, {"prices/a": "1", "prices/b": "1", "prices/pear": None})
        federation.sleep(1)
        assert [*findings_at(s1)] == [("dc1", "keys-too-large")]
        assert keys_at(federation["t1"]) == PRICES
        write(s1, {"prices/b": None})
        await_keys(federation["t1"], {"prices/a": "1", "prices/apple": "3"}, 2)


@pytest.mark.ci
@starts_from(hub_and_branch)
def test_a_branch_that_does_not_ask_for_its_keys_is_reported(federation: Federation) -> None:
    t1 = federation["t1"]
    read = Primary.read

    async def read_all_but_keys(primary: Primary, method: Any, request: Any) -> Any:
        if method is methods.KVS_SHARED_CHANGES:
            await asyncio.Event().wait()
        return await read(primary, method, request)

    with mock.patch.object(Primary, "read", read_all_but_keys):
        t1.restart()
        federation.until(t1.is_ready)
        share_prices(federation)
        federation.sleep(15)
        assert [*findings_at(federation["s1"])] == [("dc2", "keys-lag")]
        (site,) = federation["s1"].get("/v1/internal/federation/findings?site=dc2")["Sites"]
        assert [row["Cause"] for row in site["Findings"]] == ["replication", "keys-lag"]
        scraped = federation["s1"].http("GET", "/v1/internal/federation/metrics").body.decode()
        assert re.findall(r'site="(\w+)",cause="keys-lag"', scraped) == ["dc2"]
        assert not keys_at(t1)
    t1.restart()
    await_keys(t1, PRICES)


@pytest.mark.ci
@starts_from(hub_and_branch)
def test_a_site_that_returns_to_a_primary_of_consul_keeps_local_keys(
    federation: Federation,
) -> None:
    t1 = federation["t1"]
    share_prices(federation, "t1")
    t1.power_off()
    end_sharing(federation["s1"])
    read = Primary.read

    async def read_without_the_method(primary: Primary, method: Any, request: Any) -> Any:
        if method is methods.KVS_SHARED_CHANGES:
            raise UnknownMethodError(f"method {method.name}")
        return await read(primary, method, request)

    with mock.patch.object(Primary, "read", read_without_the_method):
        t1.power_on()
        federation.until(lambda: not is_read_only(t1))
    assert keys_at(t1) == PRICES
