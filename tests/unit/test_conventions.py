"""The tests follow their conventions: the plugin runs their coroutines, and they use standard terms."""

import asyncio
import re
from functools import cache
from pathlib import Path

import pytest
import uvloop

from tests.support.virtual_time import VirtualTimeLoop

TESTS = Path(__file__).parents[1]
OWN_LOOPS = {
    "application.py": "it is a program",
    "blocking.py": "synchronous helpers share it",
    "comparison.py": "synchronous fixtures run the exchanges",
    "console_many_sites.py": "browser tests are synchronous, and the matrix needs virtual time",
    "forking_client.py": "it is a program",
    "hostile_peer.py": "each history has its own virtual clock, also beside real Consul",
    "migration_load.py": "the load runs in a thread",
    "rpc_capture.py": "it is a program",
    "rpc_capture_current.py": "it is a program",
    "test_alert_delivery.py": "the synchronous tests of trust share their attempts with other clients",
    "test_blocking.py": "a query is cancelled while its loop does not run",
    "test_current_fields.py": "one subscription stands between synchronous steps with real agents",
    "test_durable_writers.py": "a power cut comes between the steps of synchronous writers",
    "test_envoy_devices.py": "synchronous tests share the Envoys of their module",
    "test_envoy_udp.py": "synchronous tests share the Envoys of their module",
    "test_fuzz_wake_ups.py": "the steps of Hypothesis's state machines are synchronous",
    "traffic.py": "the calls run in a thread",
}
"""The files that may start an event loop, with the reason."""
STRINGS_AND_COMMENTS = re.compile(r'""".*?"""|"(?:\\.|[^"\\\n])*"|\'[^\'\n]*\'|#[^\n]*', re.DOTALL)


@cache
def _code() -> dict[Path, str]:
    return {path: STRINGS_AND_COMMENTS.sub("''", path.read_text()) for path in TESTS.rglob("*.py")}


def _files_with(pattern: str) -> set[str]:
    return {path.name for path, code in _code().items() if re.search(pattern, code)}


@pytest.mark.ci
def test_only_the_plugin_starts_event_loops() -> None:
    found = _files_with(r"(asyncio|uvloop)\.(run|Runner)\b|\.run_until_complete")
    assert not found - OWN_LOOPS.keys(), "make the test an `async def`"


@pytest.mark.ci
def test_only_helpers_block_on_a_coroutine() -> None:
    found = _files_with(r"def test_.*\n(?:[ )].*\n|\n)*? .*\brun_blocking\(")
    assert not found, "make the test an `async def`, and await the call"


@pytest.mark.ci
def test_names_use_standard_terms() -> None:
    in_test_names = r"def test\w*_(rights|patience|mends?|vetting|whoever|under_way)[_(]"
    variables = r" (may|it|rights|patience)( = |: )"
    assert not _files_with(f"{in_test_names}|{variables}"), "see the glossary of the architecture"


async def test_the_default_loop_is_that_of_production() -> None:
    assert isinstance(asyncio.get_running_loop(), uvloop.Loop)


@pytest.mark.virtual_time(deadline_s=5)
async def test_a_test_is_cancelled_at_its_deadline() -> None:
    loop = asyncio.get_running_loop()
    assert isinstance(loop, VirtualTimeLoop)
    with pytest.raises(asyncio.CancelledError):
        await asyncio.sleep(60)
    assert loop.time() == 5


@pytest.mark.ci
def test_a_leaked_task_or_socket_is_an_error_of_its_test_and_no_hang(
    pytester: pytest.Pytester,
) -> None:
    pytester.makeini(f"[pytest]\nanyio_mode = auto\npythonpath = {TESTS.parent}")
    pytester.makeconftest('pytest_plugins = ["tests.support.event_loops"]')
    pytester.makepyfile("""
        import asyncio

        async def hang_in_cleanup():
            try:
                await asyncio.sleep(1000)
            finally:
                await asyncio.sleep(1000)

        async def test_leaves_a_task():
            asyncio.create_task(hang_in_cleanup())
            await asyncio.sleep(0)

        async def test_leaves_a_listener():
            await asyncio.start_server(print, "127.0.0.1", 0)
    """)
    result = pytester.runpytest_subprocess(
        "-pno:schemathesis",
        "--timeout=1",
        "-o",
        "timeout_func_only=true",
        "-Werror::ResourceWarning",
        timeout=60,
    )
    result.assert_outcomes(passed=2, errors=2)
