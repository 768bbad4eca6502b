"""Services with a thousand checks, and aliases: the work is bounded and needs permissions."""

import asyncio
import os
import random
import threading
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from copy import replace
from pathlib import Path
from typing import Any

import pytest

from proconsul.agent.local_state import LocalState
from proconsul.agent.services.registrations import Registrations
from proconsul.agent.sync.catalog_writer import CatalogWriter
from proconsul.agent.sync.changes import send_changes
from proconsul.cluster.identity import Identity
from proconsul.domain.acl.authorizer import EVERYTHING, NOBODY, Authorizer
from proconsul.domain.base import encode
from proconsul.domain.catalog import types as c
from proconsul.domain.catalog.definitions import (
    CheckDefinition,
    CheckType,
    DefinitionError,
    ServiceDefinition,
)
from proconsul.runtime.scope import TaskScope
from tests.support.configs import runtime_config
from tests.support.line_counts import Lines
from tests.support.services_support import NODE, FakeCatalog, FakeClock, tokens

TTL = CheckType(ttl_ns=3600 * 10**9)
LARGE_TAGS = ["x" * 60_000]
type Test = Callable[[Registrations, LocalState], Awaitable[None]]


async def _permissions(token: str) -> Authorizer:
    return NOBODY if token == "narrow" else EVERYTHING


@asynccontextmanager
async def _registrations(
    data_dir: Path | None = None,
) -> AsyncIterator[tuple[Registrations, LocalState]]:
    identity = Identity(NODE.node, NODE.id, "dc1", "dc1")
    settings = runtime_config(identity=identity, advertise="10.0.0.1", data_dir=data_dir)
    state = LocalState(NODE.node, 0.0)
    async with TaskScope("test") as scope:
        yield (
            Registrations(
                settings, state, FakeCatalog(), tokens(), scope, random.Random(0), FakeClock(),
                _permissions,
            ),
            state,
        )  # fmt: skip


def _service(name: str, *checks: CheckType, token: str = "", **fields: Any) -> ServiceDefinition:
    return ServiceDefinition(c.NodeService(id=name, service=name, **fields), checks, token)


def _result(state: LocalState, check_id: str) -> tuple[str, str]:
    check = state.checks()[check_id]
    return check.status, check.output


@pytest.mark.virtual_time
@pytest.mark.parametrize("ring", [["a"], ["a", "b"], ["a", "b", "c"]])
async def test_aliases_that_follow_each_other_come_to_rest(ring: list[str]) -> None:
    async with _registrations() as (registrations, state):
        for name, followed in zip(ring, [*ring[1:], ring[0]], strict=True):
            alias = CheckType(alias_service=followed)
            await registrations.register_services([_service(name, alias, alias)])
        await asyncio.sleep(5)
        version = state.version
        await asyncio.sleep(100)
        assert state.version == version
        assert {check.status for check in state.checks().values()} == {c.PASSING}


@pytest.mark.virtual_time
async def test_a_failure_passes_through_a_chain_of_aliases() -> None:
    async with _registrations() as (registrations, state):
        await registrations.register_services([_service("db", TTL)])
        await registrations.register_services([_service("api", CheckType(alias_service="db"))])
        await registrations.register_services([_service("web", CheckType(alias_service="api"))])
        registrations.heartbeat("service:db", c.WARNING, "slow")
        await asyncio.sleep(1)
        assert _result(state, "service:web") == (
            c.WARNING,
            "Aliased check \"Service 'api' check\" failing: "
            "Aliased check \"Service 'db' check\" failing: slow",
        )


@pytest.mark.virtual_time
@pytest.mark.parametrize(
    ("token", "local", "shown"),
    [("narrow", False, False), ("wide", False, True), ("narrow", True, True)],
)
async def test_an_alias_shows_a_later_service_only_with_permission_to_read_it(
    token: str, local: bool, shown: bool
) -> None:
    async with _registrations() as (registrations, state):
        web = _service("web", CheckType(alias_service="db"), token=token)
        registrations.add_service(web, local=local)
        await asyncio.sleep(1)
        before = _result(state, "service:web")
        await registrations.register_services([_service("db", TTL)])
        registrations.heartbeat("service:db", c.CRITICAL, "secret")
        await asyncio.sleep(1)
        assert ("secret" in _result(state, "service:web")[1]) is shown
        assert (_result(state, "service:web") != before) is shown


@pytest.mark.virtual_time
@pytest.mark.parametrize(
    ("token", "local", "shown"),
    [("narrow", False, False), ("wide", False, True), ("narrow", True, True)],
)
async def test_an_alias_fails_with_its_node_but_quotes_it_only_with_permission_to_read_it(
    token: str, local: bool, shown: bool
) -> None:
    async with _registrations() as (registrations, state):
        web = _service("web", CheckType(alias_service="web"), token=token)
        registrations.add_service(web, local=local)
        await registrations.register_check(CheckDefinition(name="disk", ttl_ns=TTL.ttl_ns))
        registrations.heartbeat("disk", c.WARNING, "secret")
        await asyncio.sleep(1)
        status, output = _result(state, "service:web")
        assert status == c.WARNING
        assert ("secret" in output, "disk" in output) == (shown, shown)


@pytest.mark.virtual_time
async def test_aliases_that_follow_each_other_through_a_hidden_node_check_recover() -> None:
    async with _registrations() as (registrations, state):
        await registrations.register_check(CheckDefinition(name="own", alias_service="web"))
        web = _service("web", CheckType(alias_service="web"), token="narrow")
        await registrations.register_services([web])
        await asyncio.sleep(5)
        assert {check.status for check in state.checks().values()} == {c.PASSING}


@pytest.mark.virtual_time
async def test_a_change_concerns_only_the_aliases_of_its_service() -> None:
    async with _registrations() as (registrations, _):
        for number in range(300):
            alias = CheckType(alias_service=f"s{number}")
            await registrations.register_services(
                [_service(f"s{number}", TTL), _service(f"p{number}", alias)]
            )
        await asyncio.sleep(1)
        registrations.heartbeat("service:s7", c.PASSING, "")
        lines = Lines("tests/support/virtual_time.py")
        await lines.busiest_iteration(_iterations(50))
        assert lines.count < 20_000


async def _iterations(count: int) -> None:
    for _ in range(count):
        await asyncio.sleep(0)


@pytest.mark.virtual_time
async def test_checks_that_would_repeat_megabytes_of_tags_are_refused() -> None:
    async with _registrations() as (registrations, state):
        refused = pytest.raises(DefinitionError, match="fewer checks or shorter tags")
        with refused:
            await registrations.register_services([_service("a", *[TTL] * 100, tags=LARGE_TAGS)])
        await registrations.register_services([_service("a", *[TTL] * 100)])
        with refused:
            await registrations.register_services([_service("a", tags=LARGE_TAGS)])
        await registrations.register_services([_service("b", *[TTL] * 69, tags=LARGE_TAGS)])
        with refused:
            await registrations.register_check(CheckDefinition(name="c", service_id="b", ttl_ns=1))
        assert len(state.checks()) == 169
        await registrations.register_services(
            [_service("traefik", *[TTL] * 300, tags=["x" * 100] * 80)]
        )


@pytest.mark.virtual_time
async def test_large_checks_are_sent_in_several_requests_and_the_worst_first() -> None:
    async with _registrations() as (registrations, state):
        checks = [replace(TTL, status=c.PASSING)] * 59 + [TTL]
        await registrations.register_services([_service("a", *checks, tags=LARGE_TAGS)])
        catalog = FakeCatalog()
        await send_changes(state, CatalogWriter(NODE, state, catalog, tokens()))
        assert len(catalog.checks) == 60
        assert max(len(encode(request)) for _, request in catalog.calls) < 400_000
        assert catalog.calls[0][1].checks[0].status == c.CRITICAL


async def test_the_event_loop_touches_no_file_of_a_registration(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    threads: set[threading.Thread] = set()

    def noted(call: Callable[..., Any]) -> Callable[..., Any]:
        return lambda *args, **named: (
            threads.add(threading.current_thread()),
            call(*args, **named),
        )[1]

    async with _registrations(tmp_path) as (registrations, _):
        with monkeypatch.context() as patch:
            for owner, name in ((os, "open"), (os, "replace"), (os, "unlink"), (Path, "open")):
                patch.setattr(owner, name, noted(getattr(owner, name)))
            await registrations.register_services([_service("a", TTL)])
            registrations.heartbeat("service:a", c.PASSING, "")
            await registrations.flushed()
            assert len(list((tmp_path / "checks" / "state").iterdir())) == 1
            registrations.remove_service("a")
            await registrations.flushed()
    assert threads
    assert threading.main_thread() not in threads


@pytest.mark.virtual_time
async def test_a_check_id_that_the_catalog_would_refuse_is_refused_immediately() -> None:
    async with _registrations() as (registrations, state):
        refused = pytest.raises(DefinitionError, match="CheckID: 32769 characters are too many")
        with refused:
            await registrations.register_check(CheckDefinition(name="c" * 32769, ttl_ns=1))
        with refused:
            check = CheckType(check_id="c" * 32769, ttl_ns=1)
            await registrations.register_services([_service("a", check)])
        assert not state.checks()
