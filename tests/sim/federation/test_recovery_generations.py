"""The membership record carries each datacenter's generation to those that its servers cannot reach."""

import asyncio
import json
from copy import replace

import pytest

from proconsul.domain.errors import NoLeaderError
from proconsul.domain.federation.generations import latest_lineage, superseding
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_rows import Generation, Revocation, Revoked
from proconsul.domain.operator.lineage import Lineage
from proconsul.pki.agent_listings import sign_own_row
from proconsul.server.context import ServerContext
from tests.sim.federation.layouts import only_primary, starts_from, three_servers, two_datacenters
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine

YEAR_MS = 365 * 86_400_000


def context_of(server: Machine) -> ServerContext:
    return server.agent.core.server.context


def lineage_of(server: Machine) -> Lineage:
    return server.agent.core.server.raft.lineage


def next_generation(server: Machine, signer: Machine) -> Generation:
    """Returns the row of a recovery on `server` whose clock was far ahead."""
    unix_ms = 100 * YEAR_MS
    row = Generation(
        server.datacenter, server.name, "", lineage_of(server).successor("next", 1, unix_ms)
    )
    return sign_own_row(signer.agent.core.server.tls.key_pem, row)


def learn(server: Machine, *rows: Generation) -> None:
    server.wait(context_of(server).membership.commit(*rows), unit="agent")


def has_set_aside(server: Machine) -> bool:
    return any(server.data.glob("raft.set-aside-*/data.mdb"))


@pytest.mark.parametrize(
    ("name", "has_snapshot"),
    [
        pytest.param("dc2", False, marks=pytest.mark.ci),
        pytest.param("dc2", True, marks=pytest.mark.nightly),
        pytest.param("dc1", True, marks=pytest.mark.nightly),
    ],
)
@starts_from(two_datacenters)
def test_a_lost_server_that_reaches_only_another_datacenter_accepts_no_write(
    federation: Federation, name: str, has_snapshot: bool
) -> None:
    old = federation.server(name)
    snapshot = federation.snapshot(name)
    before = lineage_of(old)
    new = federation.machine(name, "new", "server,gateway")
    old.power_off()
    federation.cut([old], [new])
    federation.cut([new], [old])
    federation.sleep(60)
    if has_snapshot:
        federation.rebuild(new, snapshot)
    else:
        federation.join(new, options="-start-empty")
    federation.until(lambda: new.put("/v1/kv/later", b"1"))
    federation.sleep(20)
    assert lineage_of(new).cluster == before.cluster
    assert lineage_of(new).supersedes(before)

    old.power_on()
    # Some writes must arrive between the news of its successor and its shutdown.
    for _ in range(2000):
        assert not old.http("PUT", "/v1/kv/lost", b"1")
        federation.sleep(0.005)
        if has_set_aside(old):
            break
    assert has_set_aside(old)
    for _ in range(5):
        assert not old.http("PUT", "/v1/kv/lost", b"1")
        federation.sleep(1)

    federation.heal()
    assert old.converge(f"-via {new.address}")
    assert federation.until(lambda: old.get("/v1/kv/later?raw&stale")) == 1


@pytest.mark.ci
@starts_from(two_datacenters)
def test_a_lost_server_renews_no_session_before_it_hears_of_its_successor(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    old = federation["t1"]
    session = old.put("/v1/session/create", {"TTL": "60s", "NodeChecks": []})["ID"]
    new = federation.machine("dc2", "new", "server,gateway")
    old.power_off()
    federation.cut([old], [new, s1])
    federation.cut([new, s1], [old])
    federation.sleep(60)
    federation.join(new, options="-start-empty")
    federation.sleep(5)
    old.power_on()
    federation.sleep(2)

    async def reconnect() -> None:
        await asyncio.sleep(5)
        federation.network.cuts -= {(old, s1)}

    _ = s1.spawn(reconnect())
    assert not old.http("PUT", f"/v1/session/renew/{session}")
    federation.until(lambda: has_set_aside(old), 60)


@pytest.mark.ci
@pytest.mark.parametrize(("is_alone", "wait_s_max"), [(True, 16), (False, 5)])
@starts_from(two_datacenters)
def test_a_restarted_server_renews_sessions_after_contact_or_within_15_seconds(
    federation: Federation, is_alone: bool, wait_s_max: float
) -> None:
    t1 = federation["t1"]
    session = t1.put("/v1/session/create", {"TTL": "10s", "NodeChecks": []})["ID"]
    if is_alone:
        federation["s1"].power_off()
    t1.restart()
    federation.until(lambda: t1.get("/v1/status/leader"))
    started = federation.now
    assert t1.put(f"/v1/session/renew/{session}")
    assert federation.now - started < wait_s_max


@pytest.mark.nightly
@starts_from(two_datacenters)
def test_a_lost_quorum_accepts_no_write_before_it_hears_of_its_successor(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    old = [federation["t1"], federation.add("dc2", "t2", "server")]
    federation.until(lambda: federation.has_all_voters("dc2"))
    new = federation.machine("dc2", "new", "server,gateway")
    for server in old:
        server.power_off()
    federation.cut(old, [new, s1])
    federation.cut([new, s1], old)
    federation.sleep(60)
    federation.join(new, options="-start-empty")
    federation.sleep(5)

    for server in old:
        server.power_on()
    federation.sleep(2)

    async def reconnect() -> None:
        await asyncio.sleep(7)
        federation.network.cuts -= {(server, s1) for server in old}

    _ = s1.spawn(reconnect())
    assert not old[0].http("PUT", "/v1/kv/lost", b"1")
    federation.until(lambda: all(map(has_set_aside, old)), 60)


@pytest.mark.nightly
@pytest.mark.parametrize("recovery", ["snapshot", "bootstrap-once", "peers.json"])
@starts_from(two_datacenters)
def test_a_recovery_follows_a_generation_from_the_future(
    federation: Federation, recovery: str
) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    snapshot = federation.snapshot("dc2")
    learn(s1, row := next_generation(t1, signer=t1))
    federation.until(lambda: has_set_aside(t1))
    federation.sleep(2)
    t1.lose_state()
    if recovery == "snapshot":
        federation.rebuild(t1, snapshot)
    elif recovery == "bootstrap-once":
        (t1.data / recovery).touch()
    else:
        next(t1.data.glob("raft.set-aside-*")).rename(t1.data / "raft")
        (t1.data / "raft/peers.json").write_text(json.dumps([f"{t1.address}:8300"]))
    t1.power_on()
    federation.until(t1.is_ready)
    assert lineage_of(t1).cluster == row.lineage.cluster
    assert lineage_of(t1).generation == row.lineage.generation + 1
    federation.until(
        lambda: latest_lineage(context_of(s1).membership.current, "dc2") == lineage_of(t1)
    )


@starts_from(two_datacenters)
def test_only_a_present_server_of_a_datacenter_raises_its_generation(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    genuine = next_generation(s1, signer=s1)
    forged = next_generation(s1, signer=t1)
    learn(t1, forged, replace(forged, key_id=genuine.key_id))
    federation.sleep(2)
    record = context_of(s1).membership.current
    assert latest_lineage(record, "dc1") == lineage_of(s1)

    record = record.merged(Membership.of(genuine))
    assert superseding(record, "dc1", lineage_of(s1), last_term=2) == genuine
    assert not superseding(record, "dc1", Lineage(), genuine.lineage.first_term + 1)
    record = record.merged(Membership.of(Revocation(Revoked.KEY, genuine.key_id)))
    assert not superseding(record, "dc1", lineage_of(s1), last_term=2)


@starts_from(two_datacenters)
def test_a_secondary_replicates_nothing_from_a_superseded_primary(federation: Federation) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    s1.agent.core.server.standing.set_aside = lambda _reason: None
    learn(t1, next_generation(s1, signer=s1))
    # The command's review would ask dc2 about the names, and so tell s1 of the recovery.
    s1.put("/v1/connect/intentions/exact?source=web&destination=api", b'{"Action": "allow"}')
    federation.sleep(3)
    assert not context_of(t1).store.config_entries.get("service-intentions", "api").value
    with pytest.raises(NoLeaderError, match="from before dc1 was recovered"):
        t1.wait(context_of(t1).primary.check(""), unit="agent")


@starts_from(only_primary)
def test_a_restore_ignores_the_generation_of_a_rehearsal(federation: Federation) -> None:
    s1 = federation["s1"]
    snapshot = federation.snapshot("dc1")
    image = s1.save_disk()
    s1.lose_state()
    federation.rebuild(s1, snapshot)
    federation.until(s1.is_ready)
    rehearsed = federation.snapshot("dc1")
    s1.return_disk(image, by_block=True)
    s1.power_on()
    federation.until(s1.is_ready)
    s1.run(f"snapshot restore {rehearsed}")
    federation.sleep(10)
    assert not has_set_aside(s1)
    assert s1.put("/v1/kv/later", b"1")


@pytest.mark.nightly
@pytest.mark.parametrize("is_alone", [False, True])
@starts_from(two_datacenters)
def test_an_image_from_before_an_empty_start_supersedes_nothing(
    federation: Federation, is_alone: bool
) -> None:
    federation["t1"].lose_disk()
    federation.sleep(60)
    s1 = federation["s1"]
    t1 = federation["t1"]
    assert t1.set_up(f"-start-empty -join {federation.invite('dc2')}")
    image = t1.save_disk()
    federation.until(t1.is_ready)
    federation.until(s1.status)
    t2 = federation.add("dc2", "t2", "server")
    federation.until(lambda: federation.has_all_voters("dc2"))
    t2.put("/v1/kv/kept", b"1")

    t1.return_disk(image, by_block=True)
    if is_alone:
        federation.cut([t1], [s1, t2])
        federation.cut([s1, t2], [t1])
    t1.power_on()
    federation.sleep(12)
    federation.heal()
    assert federation.until(lambda: t1.get("/v1/kv/kept?raw")) == 1
    assert not has_set_aside(t2)


@pytest.mark.parametrize("has_record", [pytest.param(True, marks=pytest.mark.nightly), False])
@starts_from(three_servers)
def test_bootstrap_once_supersedes_no_server_that_responds(
    federation: Federation, has_record: bool
) -> None:
    s1, s2, s3 = federation.of("dc1")
    s1.put("/v1/kv/kept", b"1")
    s3.lose_state()
    if not has_record:
        (s3.data / "membership.json").unlink()
    (s3.data / "bootstrap-once").touch()
    s3.power_on()
    federation.sleep(15)
    assert s3.get("/v1/kv/kept?raw&stale") == 1
    assert not any(map(has_set_aside, (s1, s2)))
    assert not (s3.data / "bootstrap-once").exists()


@pytest.mark.ci
@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("server", "client"),
        pytest.param("client", "server", marks=pytest.mark.nightly),
        pytest.param("client", "gateway", marks=pytest.mark.nightly),
    ],
)
@starts_from(only_primary)
def test_a_machine_proves_a_change_of_roles_that_every_server_has_lost(
    federation: Federation, before: str, after: str
) -> None:
    s1 = federation["s1"]
    changed = federation.add("dc1", "changed", before)
    federation.until(lambda: federation.has_all_voters("dc1"))
    snapshot = federation.snapshot("dc1")
    assert changed.change_roles(after, token=federation.token)
    federation.until(changed.is_ready)
    assert has_set_aside(changed) == (before == "server")
    changed.power_off()
    s1.lose_disk()
    federation.rebuild(s1, snapshot)
    changed.power_on()
    federation.until(changed.is_ready)
    federation.until(s1.status)
    membership = context_of(s1).membership
    (row,) = membership.current.members("dc1", "changed")
    assert row.roles == (after,)
    valid = filter(membership.ledger.is_valid, membership.ledger.rows_of(row))
    assert any(token.kind == "replication" for token in valid) == (after == "server")


@starts_from(only_primary)
def test_only_a_recovered_primary_removes_an_unknown_datacenter_without_force(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    snapshot = federation.snapshot("dc1")
    assert "there is no datacenter" in s1.try_run("federation remove dc2").output
    assert "This would remove dc2" in s1.run("federation remove -dry-run -force dc2")
    assert not s1.try_run("federation remove -force no.name")
    s1.lose_state()
    federation.rebuild(s1, snapshot)
    federation.until(s1.is_ready)
    s1.run(f"snapshot restore {snapshot}")
    s1.run("federation remove dc2")
    assert context_of(s1).membership.roles.removed == {"dc2"}
    s1.clock_offset_s = 4 * 86400
    assert "second cluster" in s1.try_run("federation invite dc3").output


@pytest.mark.nightly
@starts_from(two_datacenters)
def test_a_lost_server_that_was_revoked_acknowledges_no_write_after_its_return(
    federation: Federation,
) -> None:
    """Its successor has another name, and it does not get the record with the later generation."""
    s1 = federation["s1"]
    old = federation.machines.pop("t1")
    old.power_off()
    federation.until(lambda: s1.try_run("members -wan -status failed"))
    new = federation.machine("dc2", "t2", "server,gateway")
    federation.join(new, options="-start-empty")
    s1.try_run("machines revoke -force dc2/t1")
    old.power_on()
    federation.sleep(20)
    assert "this server is revoked" in old.try_run("kv put lost yes").output
    s1.power_off()
    old.restart()
    federation.sleep(20)
    assert "this server is revoked" in old.try_run("kv put lost yes").output
