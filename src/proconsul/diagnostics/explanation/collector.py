"""Asks the servers for the facts that `diagnose` needs, with the caller's token. An error or silence is a
fact, too."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TypeVar

from msgspec.structs import replace

from proconsul.diagnostics.explanation.diagnosis import diagnose
from proconsul.diagnostics.explanation.facts import Fact, Facts
from proconsul.diagnostics.explanation.report import Report
from proconsul.rpc.caller import RpcCaller
from proconsul.rpc.table import Method, QueryT
from proconsul.runtime.scope import TaskScope
from proconsul.runtime.workers import compute
from proconsul.util.errors import ProconsulError

T = TypeVar("T")

RESPONSE_TIMEOUT_S = 2.0
ROUNDS_MAX = 7
"""Each round needs the one before: source, listeners, chain, datacenters, targets, details, permissions."""


async def explain(facts: Facts, token: str, rpc: RpcCaller) -> Report:
    """Completes the facts and returns the report."""
    return await collect(diagnose, facts, token, rpc)


async def collect(decide: Callable[[Facts], T], facts: Facts, token: str, rpc: RpcCaller) -> T:
    """Repeats `decide` until it lacks no facts. The requests of one round are sent together."""

    async def call(key: str, method: Method[QueryT], request: QueryT) -> None:
        try:
            async with asyncio.timeout(RESPONSE_TIMEOUT_S):
                # Proxies accept stale responses, too, and work without a leader.
                fact = Fact(await rpc(method, replace(request, token=token, allow_stale=True)))
        except TimeoutError:
            fact = Fact(error=f"no answer within {RESPONSE_TIMEOUT_S:g} s")
        except (ProconsulError, OSError) as error:
            fact = Fact(error=str(error) or type(error).__name__)
        facts.known[key] = fact

    report = await compute(decide, facts)
    for _ in range(ROUNDS_MAX):
        missing, facts.missing = facts.missing, {}
        if not missing:
            break
        async with TaskScope("mesh why") as scope:
            tasks = []
            for key, (method, request) in missing.items():
                tasks.append(scope.spawn(method.name, call(key, method, request)))
                await asyncio.sleep(0)  # a server answers its own agent without a pause
            await asyncio.wait(tasks)
        report = await compute(decide, facts)
    return report
