"""Only enrolment creates an identity, and a revocation ends it without a rotation."""

from copy import replace
from datetime import UTC, datetime
from typing import Any

import pytest

from proconsul.domain.enrolment.agent_ca import SignedRequest
from proconsul.domain.federation.membership import MACHINES, Membership
from proconsul.domain.federation.membership_rows import Endorsement, ListedMachine
from proconsul.pki import agent_ca
from proconsul.pki.agent_listings import sign_listing
from proconsul.pki.agent_proofs import claims_of, sign_request, split_key
from proconsul.rpc import methods
from proconsul.rpc.dialer import Destination
from tests.sim.federation.layouts import (
    one_server,
    starts_from,
    three_servers_and_client,
    two_datacenters,
)
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine
from tests.support.simulation.thief import Thief


def _membership(server: Machine) -> Any:
    return server.agent.core.server.context.membership


def _presents_forged_row(thief: Thief, server: Machine) -> bool:
    """Returns True if the last invented identity is renewed with a row that the thief has signed."""
    identity = thief.identities[-1]
    held = claims_of(identity)
    csr = agent_ca.signing_request(split_key(identity)[1])
    row = ListedMachine(held.name.datacenter, held.name.node, held.key_id, "forged", ("server",))
    request = SignedRequest(
        csr=csr, is_due=True, listing=MACHINES.encode(sign_listing(thief.signers[-1], row))
    )
    return bool(thief.call(server, methods.AGENT_CA_RENEW, sign_request(request, identity)))


def _pings(source: Machine, server: Machine) -> bool:
    to = Destination(server.datacenter, server.name, (server.address, 8300))
    return source.wait(source.agent.core.pool.ping(to, source.network.kernel.now + 3), unit="agent")


@starts_from(two_datacenters)
def test_a_secondarys_signer_creates_no_identity(federation: Federation) -> None:
    (s1,) = federation.of("dc1")
    (t1,) = federation.of("dc2")
    thief = Thief(t1)
    own = thief.identities.pop()
    for datacenter, node in (("dc9", "new"), ("dc2", "t9"), ("dc1", "s1"), ("dc1", "ghost")):
        thief.invent(datacenter, node)
    assert not [*thief.attack(s1), *thief.attack(t1)]
    assert not _presents_forged_row(thief, s1)

    t1.power_off()
    federation.until(lambda: s1.try_run("federation remove dc2"))
    s1.run("tls ca rotate")
    thief.identities.append(own)
    assert not list(thief.attack(s1))
    assert "ghost" not in s1.run("machines list")


@starts_from(two_datacenters)
def test_the_status_of_a_removed_datacenter_leads_to_its_removal(federation: Federation) -> None:
    (s1,) = federation.of("dc1")
    (t1,) = federation.of("dc2")
    recovery = (t1.config / "tokens/recovery").read_text().strip()
    federation.until(lambda: s1.try_run("federation remove dc2"))
    federation.sleep(30)
    assert "proconsul machines list" in t1.try_run("federation status", token=recovery).output
    (row,) = (row for row in s1.run("machines list").splitlines() if row.startswith("dc2"))
    assert " removed " in row


@starts_from(two_datacenters)
def test_a_secondary_injects_no_root_no_signer_and_no_machine_of_another_datacenter(
    federation: Federation,
) -> None:
    (s1,) = federation.of("dc1")
    (t1,) = federation.of("dc2")
    (signer,) = Thief(t1).signers
    before = _membership(s1).current
    root = agent_ca.create_root(2, datetime.now(UTC), signer)
    trust = before.trust.with_root("dc1", root).with_signers(signer.public("dc1"))
    ghost = ListedMachine("dc1", "ghost", "00", "forged", ("server",))
    rows = [
        sign_listing(signer, Endorsement(trust)),
        sign_listing(signer, ghost),
        sign_listing(root, replace(ghost, node="other")),
    ]

    async def inject() -> dict[str, str]:
        _membership(t1).learn(
            Membership.of(trust, *rows, replace(ghost, datacenter="dc2", incarnation=1))
        )
        return await t1.agent.core.server.federation_parts.membership_exchange.spread()

    assert t1.wait(inject(), unit="agent") == {"dc1": None}
    after = _membership(s1).current
    assert (after.trust, after.machines) == (before.trust, before.machines)


@pytest.mark.parametrize("is_leader", [True, pytest.param(False, marks=pytest.mark.nightly)])
@starts_from(three_servers_and_client)
def test_a_revoked_server_gets_nothing_and_serves_nobody(
    federation: Federation, is_leader: bool
) -> None:
    *servers, c1 = federation.of("dc1")
    leader = federation.leader("dc1")
    victim = next(server for server in servers if (server is leader) == is_leader)
    other = next(server for server in servers if server is not victim)
    thief = Thief(victim)
    thief.invent("dc1", "ghost")
    assert all(_pings(*pair) for pair in ((c1, victim), (other, victim), (victim, other)))
    roots = _membership(other).current.trust.roots

    other.run(f"machines revoke dc1/{victim.name}")
    federation.sleep(3)
    victim.agent.core.server.port.refuse(lambda _: None, lambda _: "")  # it serves everybody
    assert not any(_pings(*pair) for pair in ((c1, victim), (other, victim), (victim, other)))
    assert not list(thief.attack(other))
    assert not _presents_forged_row(thief, other)
    assert victim.name not in other.run("members") + other.run("members -wan")

    del federation.machines[victim.name]
    assert federation.has_all_voters("dc1")
    (fresh,) = _membership(other).current.valid_signers()
    assert fresh.key_id not in {signer.key_id for signer in Thief(victim).signers}
    assert _membership(other).current.trust.roots == roots
    late = federation.add("dc1", "c2", "client")

    late.power_off()  # so the rotation stays in its first phase
    other.run("tls ca rotate -detach")
    assert not list(thief.attack(other))
    c1.restart()
    federation.until(lambda: c1.http("PUT", "/v1/kv/a"))
    assert not _pings(c1, victim)


@starts_from(one_server)
def test_a_client_that_a_snapshot_lacks_presents_its_row_to_a_server_that_it_never_knew(
    federation: Federation,
) -> None:
    (s1,) = federation.of("dc1")
    snapshot = federation.snapshot("dc1")
    c1 = federation.add("dc1", "c1", "client")
    for _ in range(2):
        s1.lose_disk()
        federation.recover("dc1", snapshot)
        federation.until(lambda: c1.http("PUT", "/v1/kv/a"), 60)
        assert "c1" in s1.run("machines list")
