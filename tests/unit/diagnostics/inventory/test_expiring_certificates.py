"""The list of certificates, from the agents' responses to the report."""

import asyncio
from contextlib import suppress
from datetime import UTC, datetime
from types import SimpleNamespace
from typing import Any

import pytest

from proconsul.diagnostics.inventory.certificates import DatacenterCertificates, report
from proconsul.domain.acl.authorizer import EVERYTHING, Authorizer
from proconsul.domain.acl.parsing import parse_rules
from proconsul.domain.diagnosis import held_certificates as held
from proconsul.domain.options import DCSpecificRequest
from proconsul.gossip.core.serf import MemberStatus
from proconsul.gossip.pool import GossipQueryResult
from proconsul.rpc.table import Call
from proconsul.runtime.scope import TaskScope
from proconsul.server.operator.census import CertificateCensus


def leaf(name: str, ends_s: int = 1000, signer: str = "new") -> held.HeldCertificate:
    return held.HeldCertificate(name, held.LEAF, name, 0, ends_s, signer_key=signer)


class Pool:
    """An agent with many leaves, one that answers nonsense, and one of Consul."""

    def __init__(self) -> None:
        self.requested_pages: list[int] = []

    def members(self) -> list[Any]:
        tags = {"busy": {"proconsul": "1"}, "broken": {"proconsul": "1"}, "consul": {}}
        return [
            SimpleNamespace(name=name, tags=tags[name], status=MemberStatus.ALIVE) for name in tags
        ]

    def alive_count(self) -> int:
        return len(self.members())

    async def query(self, _name: str, payload: bytes, *_: Any, **__: Any) -> GossipQueryResult:
        self.requested_pages.append(payload[0])
        await asyncio.sleep(0.5)
        page = held.encode_page([leaf(f"web-{number}") for number in range(80)], payload[0])
        assert len(page) < 1024
        return GossipQueryResult(responses={"busy": page, "broken": b"\xc1"})


async def census(rules: str) -> dict[str, tuple[int, str]]:
    pool: Any = Pool()
    call = Call(Authorizer(parse_rules(rules), default_allow=True), None)
    found = await CertificateCensus(pool, TaskScope("test").spawn).certificates(
        DCSpecificRequest(), call
    )
    return {agent.node: (len(agent.certificates), agent.problem) for agent in found.agents or ()}


@pytest.mark.virtual_time
async def test_pages_are_joined_and_agents_without_a_response_are_named() -> None:
    assert await census("") == {
        "busy": (80, ""),
        "broken": (0, "incomplete"),
        "consul": (0, "unsupported"),
    }


@pytest.mark.virtual_time
async def test_the_token_decides_which_nodes_and_leaves_are_shown() -> None:
    assert "busy" not in await census('node "busy" { policy = "deny" }')
    assert (await census('service "web-7" { policy = "deny" }'))["busy"] == (79, "")


@pytest.mark.virtual_time
async def test_callers_that_hang_up_cause_no_further_rounds_of_gossip() -> None:
    pool: Any = Pool()
    async with TaskScope("test") as scope:
        shared = CertificateCensus(pool, scope.spawn)
        for _ in range(5):
            with suppress(TimeoutError):
                async with asyncio.timeout(0.1):
                    await shared.certificates(DCSpecificRequest(), Call(EVERYTHING, None))
    assert pool.requested_pages.count(0) == 1


def test_a_rotation_is_not_done_while_a_leaf_has_the_old_signer() -> None:
    roots = [
        held.HeldCertificate(key, held.MESH_ROOT, key, 0, 9000, key=key) for key in ("new", "old")
    ]
    agent = held.AgentCertificates("n1", [leaf("web"), leaf("api", 120), leaf("db", 90, "old")])
    collected = {"dc1": DatacenterCertificates([agent], roots, "new"), "dc2": None}
    found = report(collected, "dc1", [], datetime.fromtimestamp(100, UTC))
    assert [(row.name, row.status, row.signed_by) for row in found.certificates] == [
        ("db", "expired", "old"),
        ("api", "ends-soon", "new"),
        ("web", "ok", "new"),
        ("new", "ok", ""),
        ("old", "retired", ""),
    ]
    assert [(row.leaves, row.renewed, row.done) for row in found.rotation] == [(3, 2, False)]


def test_only_certificates_from_files_are_replaced_by_hand() -> None:
    def remedy(kind: str, issuer: str) -> str:
        row = held.HeldCertificate("id", kind, "name", 0, 1000, issuer=issuer)
        found = DatacenterCertificates([held.AgentCertificates("s1", [row])])
        problem = report({"dc1": found}, "dc1", [], datetime.now(UTC)).certificates[0].problem
        assert problem
        return problem.advice

    assert "cert_file" in remedy(held.SERVER, "Consul Agent CA 1")
    assert "ca_file" in remedy(held.AGENT_CA, "Consul Agent CA 1")
    assert "should have renewed" in remedy(held.SERVER, "proconsul agent CA 0f dc1")
    assert "tls ca rotate" in remedy(held.AGENT_CA, "proconsul agent CA 0f")
