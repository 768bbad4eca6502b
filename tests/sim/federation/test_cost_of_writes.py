"""The work for a write does not grow with the rows beside it, including the work that follows it later."""

import asyncio
import cProfile
from collections import Counter
from copy import replace
from types import CodeType
from typing import Any

import pytest

from proconsul.domain.acl import requests as acl
from proconsul.domain.acl.types import ACLPolicy, ACLToken
from proconsul.domain.catalog import types as catalog
from proconsul.domain.kv.types import DirEntry, KVSRequest
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.domain.mesh.intentions.types import Intention, IntentionRequest
from proconsul.rpc import methods as m
from tests.sim.federation.layouts import one_server, starts_from
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine
from tests.support.simulation.replicas import server_of

ROWS = 50
ROUNDS = 2
ROUND_S = 5
"""All work that a write wakes is repeated within the two rounds."""
GAUGES = "measure_usage"
"""It counts the config entries every 10 s, with or without writes."""


def writes(name: str) -> list[tuple[Any, Any]]:
    """Returns a request of each kind."""
    upstream = catalog.Upstream(destination_name="row0", local_bind_port=9000)
    proxy = catalog.ConnectProxyConfig(name, name, upstreams=[upstream])
    services = [
        catalog.NodeService(service=name),
        catalog.NodeService(service=f"{name}-proxy", kind="connect-proxy", port=1, proxy=proxy),
    ]
    node = catalog.RegisterRequest(node=name, address="10.9.9.9")
    sources = [{"Name": "web", "Action": "allow"}]
    entries = [
        from_map({"Kind": "service-defaults", "Name": name}),
        from_map({"Kind": "service-intentions", "Name": f"{name}-db", "Sources": sources}),
    ]
    intention = Intention(source_name="web", destination_name=name, action="allow")
    return [
        *((m.CATALOG_REGISTER, replace(node, service=row)) for row in services),
        *((m.CONFIG_ENTRY_APPLY, ConfigEntryRequest("upsert", "dc1", row)) for row in entries),
        (m.INTENTION_APPLY, IntentionRequest(op="create", intention=intention)),
        (m.ACL_POLICY_SET, acl.ACLPolicySetRequest(policy=ACLPolicy(name=name))),
        (m.ACL_TOKEN_SET, acl.ACLTokenSetRequest(acl_token=ACLToken(description=name))),
        (m.KVS_APPLY, KVSRequest(op="set", dir_ent=DirEntry.of(name))),
    ]  # fmt: skip


def write(machine: Machine, *names: str) -> None:
    server = server_of(machine)
    common = {"datacenter": "dc1", "token": machine.token}

    async def write_all() -> None:
        requests = (row for name in names for row in writes(name))
        await asyncio.gather(*(server.call(to, replace(row, **common)) for to, row in requests))

    machine.wait(write_all(), unit="agent")


def calls_for_writes(machine: Machine, prefix: str) -> Counter[str]:
    """Returns how often each of our functions runs for paced writes of each kind, and for all they wake."""
    with cProfile.Profile() as profile:
        for number in range(ROUNDS):
            write(machine, f"{prefix}{number}")
            machine.federation.sleep(ROUND_S)
    codes = ((row.code, row.callcount) for row in profile.getstats())
    return Counter(
        {
            f"{code.co_filename}:{code.co_firstlineno} {code.co_qualname}": count
            for code, count in codes
            if isinstance(code, CodeType) and "/proconsul/" in code.co_filename
        }
    )


@pytest.mark.ci
@starts_from(one_server)
def test_no_function_runs_more_often_beside_more_rows(federation: Federation) -> None:
    """Each size has two periods. Work that falls into only one of them does not follow the writes."""
    s1 = federation["s1"]
    federation.sleep(15)  # The history begins to follow the services.
    few = calls_for_writes(s1, "row") | calls_for_writes(s1, "b")
    write(s1, *(f"many{number}" for number in range(ROWS)))
    federation.sleep(60)  # Slow polls still have to read the changes of those writes.
    many = calls_for_writes(s1, "c") & calls_for_writes(s1, "d")
    grown = (name for name in many if many[name] >= max(2 * few[name], few[name] + ROWS))
    assert {name: many[name] for name in grown if GAUGES not in name} == {}
    for woken in ("SummaryBuilder.evaluate", "ChangeStore.add", "IntentionNames._read_changes"):
        assert any(name.endswith(woken) for name in many), woken
