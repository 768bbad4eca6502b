"""How concurrent callers share the probes of routes, without servers."""

import asyncio
from types import SimpleNamespace
from typing import Any, cast, override

from proconsul.diagnostics.sites.route_probes import RouteProbes
from proconsul.runtime.scope import TaskScope
from proconsul.util.errors import ProconsulError


class CountedAges(dict[str, float]):
    """Fails instead of letting an endless loop block the test."""

    reads = 0

    @override
    def items(self) -> Any:
        self.reads += 1
        assert self.reads < 100, "the caller blocks the event loop"
        return super().items()


async def test_a_caller_that_arrives_just_as_a_round_ends_does_not_block_the_server() -> None:
    started = asyncio.Event()
    ends = asyncio.Event()
    rounds: list[frozenset[str]] = []

    async def probe(coverage: Any, **_options: bool) -> None:
        rounds.append(coverage.sites)
        started.set()
        await ends.wait()
        raise ProconsulError("no route")

    async with TaskScope("test") as scope:
        parts = SimpleNamespace(context=scope, reporter=SimpleNamespace(probe=probe))
        probes = RouteProbes(cast("Any", parts))
        first = scope.spawn("first", probes.findings({"shop1": 30.0}, 5))
        await started.wait()
        ends.set()
        await asyncio.sleep(0)  # The round has ended, but its callbacks have not run yet.
        await probes.findings(CountedAges(shop2=30.0), 5)
        await first
    assert rounds == [{"shop1"}, {"shop2"}]
