"""A request that holds the serving loop stops nobody's consensus or membership."""

import asyncio
import logging
import time
from pathlib import Path

import pytest

from proconsul.app.server import Server
from proconsul.cluster.pools import GossipSettings
from proconsul.domain.kv import types as kv
from proconsul.gossip.core.memberlist.config import consul_lan_config
from proconsul.gossip.core.serf import MemberStatus
from proconsul.rpc import methods
from proconsul.settings.raft import RaftSection
from proconsul.telemetry.metrics import Metrics
from tests.support.server_support import LOOPBACK, running, server_config
from tests.support.waiting import until

BUSY_S = 10.0
"""More than followers wait before they elect another leader, and suspected members have."""


def longest_silence_s(followers: list[Server], seconds: float) -> float:
    """Computes without a pause, like an unbounded request. Returns the longest time without a heartbeat."""
    end = time.monotonic() + seconds
    longest = 0.0
    while time.monotonic() < end:
        sorted(str(number) for number in range(1000))
        longest = max(longest, *(server.raft.last_contact_s or 0.0 for server in followers))
    return longest


@pytest.mark.ci
async def test_ten_busy_seconds_cost_neither_leadership_nor_members(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, "proconsul")
    metrics = [Metrics() for _ in range(3)]
    servers = [
        Server(
            server_config(
                f"s{i}",
                tmp_path / f"s{i}",
                bootstrap_expect=3,
                raft=RaftSection(4.0, 4.0, 2.0),
                # Consul's timing, because a busy machine can pause the process for longer than a fast probe.
                lan=GossipSettings(consul_lan_config(f"s{i}", (LOOPBACK, 0)), (LOOPBACK, 0)),
            ),
            counted,
        )
        for i, counted in enumerate(metrics)
    ]
    async with asyncio.timeout(90), running(*servers):
        await until(lambda: any(s.ready_for_consistent_reads for s in servers), timeout_s=30)
        leader = next(s for s in servers if s.is_leader)
        await until(lambda: all(len(s.lan.members()) == 3 for s in servers))
        terms = [server.raft.stats()["term"] for server in servers]

        followers = [server for server in servers if server is not leader]
        caplog.clear()

        silence_s = longest_silence_s(followers, BUSY_S)

        assert [server.raft.stats()["term"] for server in servers] == terms
        assert leader.is_leader
        assert 0 < silence_s < 4.0
        assert "no acks received" not in caplog.text, "a probe was not answered in time"
        await asyncio.sleep(0.1)  # what gossip has reported meanwhile
        for server, counted in zip(servers, metrics, strict=True):
            statuses = {member.status for member in server.lan.members()}
            assert statuses == {MemberStatus.ALIVE}
            failures = (("network", "lan"),)
            assert counted.counter("consul.serf.member.failed", failures) == 0
        entry = kv.DirEntry.of("after", b"v")
        await followers[0].call(
            methods.KVS_APPLY, kv.KVSRequest(datacenter="dc1", op=kv.KV_SET, dir_ent=entry)
        )
