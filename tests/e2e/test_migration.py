"""Migrates a live deployment from real Consul to proconsul and back, one process at a time.

Beside it, as the yardstick, the same is done to another one in which real Consul replaces itself:
applications must see no error of ours that Consul does not give there.
"""

import json
import re
from collections import Counter
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial

import pytest

from proconsul.dev.spec import (
    HTTP_PORT,
    AclSpec,
    DatacenterSpec,
    Software,
    WorldSpec,
)
from proconsul.dev.waiting import Missing, until
from proconsul.dev.world import World
from proconsul.testing.worlds import Worlds
from tests.e2e.deployments import OURS, THEIRS, is_interruption
from tests.e2e.e2e_support import QUIET_MACHINE
from tests.e2e.migration_load import DNS_PORT, SERVICE, Applications, Seen
from tests.e2e.migration_steps import STEP_S, replace, settled

pytestmark = [
    pytest.mark.netns,
    pytest.mark.peer,
    pytest.mark.nightly,
    pytest.mark.timeout(900),
    pytest.mark.timed,
]

CONFIG = {
    "performance": {"raft_multiplier": 1, "leave_drain_time": "1s"},
    "autopilot": {"server_stabilization_time": "1s"},
    "leave_on_terminate": False,
    "ports": {"http": HTTP_PORT, "grpc": -1, "dns": DNS_PORT},
}
CUT_SHORT = "an agent or a server ended within a request"
UNDECIDED = "N: leadership lost while committing log"
CONSULS_OWN = {
    # What Consul gave in runs of the yardstick, though not in each: which of them a request gets is
    # a matter of the moment at which its server or leader goes
    CUT_SHORT,
    UNDECIDED,
    "N: No cluster leader",
    "N: node is not the leader",
    "connection refused by the agent",
    # Of a client that has not found a server yet since it was started
    "N: No known Consul servers",
    "DNS answers SERVFAIL, N records",
}
SAME = (
    # Consul waits for requests for a second before it ends (`ShutdownEndpoints`). What they get
    # afterwards depends on how far they had come.
    (r"N: EOF|N: agent is shutting down", CUT_SHORT),
    (r"\[Errno N\] Connection reset by peer|.*the connection ended within an answer.*", CUT_SHORT),
    (r"N: rpc error .*(EOF|shutdown|stream closed)|N: stream closed", CUT_SHORT),
    (r"N: RPC deadline exceeded: .* does not lead any more.*", UNDECIDED),
)
"""Texts that say the same to an application: it is a matter of the moment which one it gets."""
GAP_MORE_S = 20.0
"""How much longer than in the baseline an application may be without a response. Our agent needs more
processor time to start: a second on an idle machine, several on a busy one."""


@dataclass(frozen=True, slots=True)
class Outcome:
    """What the applications of one deployment saw."""

    seen: dict[str, Seen]
    software: Sequence[Software]

    def errors(self) -> Counter[str]:
        """By their text."""
        found: Counter[str] = Counter()
        for item in self.seen.values():
            for text, count in item.errors.items():
                found[_meaning(text)] += count
        return found

    def gap_s_max(self) -> float:
        return max(item.gap_s_max for item in self.seen.values())


def _meaning(text: str) -> str:
    text = text.removesuffix("; the write may or may not have taken effect")
    return next((meaning for pattern, meaning in SAME if re.fullmatch(pattern, text)), text)


def _deployment() -> WorldSpec:
    servers = DatacenterSpec("dc1", servers=3, gateways=0, software=THEIRS, clients=2)
    acl = AclSpec(open_reads=True)
    return WorldSpec((servers,), log_level="INFO", acl=acl, agent_config=CONFIG)


def _migrate(worlds: Worlds, ways: Sequence[Software]) -> Outcome:
    """Every agent becomes each of `ways` in turn."""
    with worlds(_deployment()) as world:
        for host in world.hosts:
            until(partial(settled, world, host), f"{host.name} is up", STEP_S)
        for client in world.clients():
            # Known to the client's agent alone, which must remember it and its state
            service = {"Name": SERVICE, "Port": 5432, "Check": {"TTL": "1h"}}
            put = world.api(client).put
            until(partial(put, "/v1/agent/service/register", service), "it is registered")
            until(partial(put, f"/v1/agent/check/pass/service:{SERVICE}"), "its check passes")
        until(partial(_registered, world), "the service is registered", STEP_S)
        for client in world.clients():
            # DNS uses the default token. An agent that asked for it too early remembers that for 30 s.
            until(partial(world.api(client, token="").get, "/v1/acl/token/self"), "it is known")
        applications = Applications(world)
        applications.start()
        try:
            for software in ways:
                # Servers first: a client of a newer kind may ask for what old servers lack
                for host in [*world.servers(), *world.clients()]:
                    replace(world, host, software)
        finally:
            applications.close()
        assert applications.wrong == []
        until(partial(_registered, world), "the service is still registered", STEP_S)
        assert len(applications.acknowledged["dc1"]) > 100
        for host in world.hosts:
            until(partial(applications.check_nothing_lost, host), f"{host.name} answers", STEP_S)
        return Outcome(applications.seen, ways)


def _registered(world: World) -> None:
    """Each client's instance of the service passes. Raises Missing."""
    found = world.api(world.servers()[0]).get(f"/v1/health/service/{SERVICE}", passing=1)
    if {item["Node"]["Node"] for item in found} != {client.name for client in world.clients()}:
        raise Missing(f"{SERVICE} passes at {[item['Node']['Node'] for item in found]}")


def test_consul_becomes_ours_and_consul_again(worlds: Worlds) -> None:
    # The programs of a world die with the thread that started them: each world has its own
    with ThreadPoolExecutor(2) as pool:
        ours = pool.submit(_migrate, worlds, (OURS, THEIRS))
        yardstick = pool.submit(_migrate, worlds, (THEIRS,))
        seen = ours.result()
        theirs = yardstick.result()
    for name, outcome in (("ours", seen), ("yardstick", theirs)):
        print(f"[measured] {name}: {json.dumps(outcome.errors(), indent=1)}")
        for kind, item in outcome.seen.items():
            print(f"[measured] {name}: {kind}: {item.answered} answers, gap {item.gap_s_max:.1f} s")
    only_ours = set(seen.errors()) - set(theirs.errors()) - CONSULS_OWN
    assert [error for error in only_ours if not is_interruption(error)] == []
    if QUIET_MACHINE:
        assert seen.gap_s_max() <= theirs.gap_s_max() + GAP_MORE_S
