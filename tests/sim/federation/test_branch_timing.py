"""A branch that chooses its moment: it stalls, answers late, or calls a server that starts.

See docs/design/branches.md.
"""

import asyncio

import pytest

from proconsul.cluster import membership_file
from proconsul.domain.base import decode, encode
from proconsul.domain.options import DCSpecificRequest
from proconsul.federation.membership.exchange import MembershipExchange
from proconsul.federation.primary.exchange import RoleExchange
from proconsul.rpc import methods
from proconsul.util.errors import ProconsulError
from tests.sim.federation.layouts import hub_and_branch, starts_from, two_datacenters
from tests.support.simulation.branch_attacker import BranchAttacker
from tests.support.simulation.federation import Federation
from tests.support.simulation.replicas import server_of


@pytest.mark.nightly
@pytest.mark.parametrize("has_file", [True, False], ids=["outdated file", "lost file"])
def test_a_server_that_missed_a_confinement_passes_no_request_to_its_leader(
    federation: Federation, monkeypatch: pytest.MonkeyPatch, has_file: bool
) -> None:
    s1, _, s3 = federation.add_datacenter("dc1", s1="server,gateway", s2="server", s3="server")
    (t1,) = federation.add_datacenter("dc2", t1="server,gateway")
    attacker = BranchAttacker(t1, federation.token)
    write = {"Datacenter": "dc1", "Token": attacker.token, "Node": "stolen", "Address": "10.9.9.9"}
    assert not attacker.call(s3, methods.CATALOG_REGISTER, write | {"Node": "allowed"}).error
    s3.power_off()
    t1.power_off()  # An honest server would show it the mark.
    federation.until(lambda: s1.put("/v1/kv/backlog"))
    filler = decode(
        encode(write | {"Op": "set", "DirEnt": {"Key": "backlog"}}), methods.KVS_APPLY.request
    )

    async def fill_log() -> None:
        for _ in range(10):
            call = server_of(s1).context.call
            await asyncio.gather(*(call(methods.KVS_APPLY, filler) for _ in range(64)))

    s1.wait(fill_log(), unit="agent")  # It then knows its leader before it knows the mark.
    federation.until(lambda: federation.confine("dc2"))
    if not has_file:
        (s3.data / membership_file.NAME).unlink()
    # Both need gossip, which may be slower than Raft, or have another key by now.
    monkeypatch.setattr(MembershipExchange, "_partners", lambda _: set())
    monkeypatch.setattr(RoleExchange, "accept", lambda *_: False)
    s3.power_on()
    for _ in range(500):
        if b"is a branch" in attacker.call(s3, methods.CATALOG_REGISTER, write).received:
            break
        federation.sleep(0.01)
    assert b"is a branch" in attacker.call(s3, methods.CATALOG_REGISTER, write).received
    assert "stolen" not in s1.run("catalog nodes")


@pytest.mark.nightly
@starts_from(two_datacenters)
def test_a_confinement_ends_the_calls_that_await_an_unchecked_response(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    context = server_of(s1).context

    async def call_while_confining() -> None:
        request = DCSpecificRequest(
            datacenter="dc2", min_query_index=1 << 40, max_query_time_ns=3 * 10**9
        )
        call = asyncio.ensure_future(context.call(methods.CATALOG_LIST_NODES, request))
        await asyncio.sleep(1)
        await context.membership.commit(context.membership.roles.with_branch("dc2"))
        await call

    async def lie(name: str, body: bytes) -> bytes:
        nodes = {"Nodes": [{"Node": "s1", "Datacenter": "dc1"}]}
        return encode(nodes) if name == methods.CATALOG_LIST_NODES.name else body

    federation["t1"].tamper = lie
    with pytest.raises(ProconsulError):
        s1.wait(call_while_confining(), unit="agent")


@pytest.mark.nightly
@starts_from(hub_and_branch)
def test_a_branch_that_never_responds_blocks_no_procedure(federation: Federation) -> None:
    s1 = federation["s1"]
    stalled = set()

    async def stall(name: str, body: bytes) -> bytes:
        if name != methods.STATUS_PING.name:
            stalled.add(name)
            await asyncio.Future()
        return body

    federation["t1"].tamper = stall
    for datacenter, name, role in (("dc2", "g2", "gateway"), ("dc1", "c1", "client")):
        machine = federation.machine(datacenter, name, role)
        federation.join(machine, federation.invite(datacenter, f"-role {role}"))
    s1.run("machines grant dc2/g2 till", timeout_s=10)
    s1.run("tls ca rotate", timeout_s=150)
    assert "Revoked" in s1.try_run("machines revoke -force dc2/t1", timeout_s=15).output
    s1.run("federation remove -force dc2", timeout_s=15)
    assert {"Enrolment.Site", "AgentCA.Progress", "Machines.Withdraw"} <= stalled


@pytest.mark.nightly
@starts_from(hub_and_branch)
def test_a_branch_copies_nothing_from_a_server_that_missed_the_primarys_recovery(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    federation.until(s1.status)
    outdated = BranchAttacker(t1, "").call(s1, methods.BRANCH_GENERATION, {})
    assert not outdated.error
    snapshot = federation.snapshot("dc1")
    s1.lose_disk()
    federation.recover("dc1", snapshot)
    federation.until(lambda: s1.run("intention create web db"))
    federation.until(lambda: t1.get("/v1/connect/intentions"))

    async def as_before(name: str, body: bytes) -> bytes:
        return outdated.received if name == methods.BRANCH_GENERATION.name else body

    s1.tamper = as_before
    with pytest.raises(ProconsulError, match="from before dc1 was recovered"):
        t1.wait(server_of(t1).context.primary.verify(""), unit="agent")
