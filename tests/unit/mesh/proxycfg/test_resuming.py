"""The first configuration after an agent's restart must not take anything from a running Envoy."""

import asyncio
from unittest import mock

import pytest

from proconsul.mesh.proxycfg.inputs import RESUME_S_MAX, ProxyInputs
from proconsul.mesh.proxycfg.queries import OPTIONAL_TIMEOUT_S, ProxyQueries, ProxyQuery
from proconsul.runtime.scheduler import run_steps
from proconsul.runtime.scope import TaskScope
from proconsul.util.steps import Steps


async def remote_instances(query: ProxyQuery, delay_s: float) -> str:
    query.make_optional()
    await asyncio.sleep(delay_s)
    return "known"


@pytest.mark.virtual_time
@pytest.mark.parametrize(
    ("envoy_domain", "delay_s", "first", "after_s"),
    [
        ("", 4, "unknown", OPTIONAL_TIMEOUT_S),
        ("running.consul", 4, "known", 4),
        ("running.consul", 600, "unknown", OPTIONAL_TIMEOUT_S + RESUME_S_MAX),
    ],
)
async def test_only_a_running_envoy_waits_for_optional_results_and_not_for_ever(
    envoy_domain: str, delay_s: float, first: str, after_s: float
) -> None:
    def collect() -> Steps[str]:
        yield
        return inputs.get(remote_instances, delay_s) or "unknown"

    clock = asyncio.get_running_loop().time
    started = clock()
    async with TaskScope("queries") as scope:
        inputs = ProxyInputs(ProxyQueries("dc1", mock.Mock(), mock.Mock(), scope))
        inputs.attach(envoy_domain)
        while (result := await run_steps(inputs.compute("", collect()))) is None:
            await inputs.changed.wait()
            inputs.changed.clear()
        inputs.close()
    assert result == first
    assert clock() - started == pytest.approx(after_s, abs=0.5)
