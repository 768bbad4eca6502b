"""Asks the servers for the facts that `diagnose` needs, with the caller's token. An error or silence is a
fact, too."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from typing import Any, TypeVar

from msgspec.structs import replace

from proconsul.diagnostics.explanation.diagnosis import diagnose
from proconsul.diagnostics.explanation.facts import Fact, Facts
from proconsul.diagnostics.explanation.handshake import shake_hands
from proconsul.diagnostics.explanation.report import Report
from proconsul.diagnostics.overview.client import PROBE_REPORT_TIMEOUT_S
from proconsul.rpc import methods
from proconsul.rpc.caller import RpcCaller
from proconsul.rpc.table import Method
from proconsul.runtime.scope import TaskScope
from proconsul.runtime.workers import compute
from proconsul.util.errors import ProconsulError

T = TypeVar("T")

RESPONSE_TIMEOUT_S = 2.0
ROUNDS_MAX = 7
"""Each round needs the one before: source, listeners, chain, datacenters, targets, details, permissions."""


async def explain(facts: Facts, token: str, rpc: RpcCaller) -> Report:
    """Completes the facts and returns the report."""
    facts.can_measure = False
    report = await collect(diagnose, facts, token, rpc)
    facts.can_measure = bool(facts.home)
    return await collect(diagnose, facts, token, rpc) if facts.can_measure else report


async def collect(decide: Callable[[Facts], T], facts: Facts, token: str, rpc: RpcCaller) -> T:
    """Repeats `decide` until it lacks no facts. The requests of one round are sent together."""

    async def call(key: str, method: Method | None, request: Any) -> None:
        is_probe = method in (None, methods.INTERNAL_FEDERATION_SURVEY)
        timeout_s = PROBE_REPORT_TIMEOUT_S if is_probe else RESPONSE_TIMEOUT_S
        try:
            async with asyncio.timeout(timeout_s):
                if method is None:
                    response = await shake_hands(request)
                else:  # proxies accept stale responses, too, and work without a leader
                    response = await rpc(method, replace(request, token=token, allow_stale=True))
            fact = Fact(response, received_at=time.time())
        except TimeoutError:
            fact = Fact(error=f"no answer within {timeout_s:g} s")
        except (ProconsulError, OSError, ValueError) as error:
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
                tasks.append(
                    scope.spawn(method.name if method else "handshake", call(key, method, request))
                )
                await asyncio.sleep(0)  # a server answers its own agent without a pause
            await asyncio.wait(tasks)
        report = await compute(decide, facts)
    return report
