import asyncio
import errno
import os
import random
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from copy import replace
from pathlib import Path

import pytest

from proconsul.agent.local_state import LocalState
from proconsul.agent.services.configured import ConfiguredDefinitions
from proconsul.agent.services.persisted import NotKeptError, Registration
from proconsul.agent.services.registrations import Registrations
from proconsul.cluster.identity import Identity
from proconsul.domain.catalog import types as c
from proconsul.domain.catalog.definitions import (
    CheckDefinition,
    CheckType,
    DefinitionError,
    ServiceDefinition,
    UnknownIdError,
)
from proconsul.runtime.scope import TaskScope
from tests.support.configs import runtime_config
from tests.support.services_support import NODE, FakeCatalog, FakeClock, all_permissions, tokens
from tests.support.waiting import until

TTL = 30_000_000_000
SHOP = ServiceDefinition(
    c.NodeService(service="shop", address="10.1.1.1", port=80),
    (CheckType(ttl_ns=TTL), CheckType(ttl_ns=TTL, name="other")),
    "token",
)


class _Agent:
    def __init__(self, data_dir: Path | None, clock: FakeClock | None = None) -> None:
        identity = Identity(NODE.node, NODE.id, "dc1", "dc1")
        settings = runtime_config(identity=identity, advertise="10.0.0.1", data_dir=data_dir)
        self.clock = clock or FakeClock()
        self.state = LocalState(NODE.node, 0.0)
        self.scope = TaskScope("test")
        self.registrations = Registrations(
            settings,
            self.state,
            FakeCatalog(),
            tokens(),
            self.scope,
            random.Random(0),
            self.clock,
            all_permissions,
        )
        self.runner = self.registrations.runner
        self.configured = ConfiguredDefinitions(self.registrations, self.state)


@asynccontextmanager
async def _running_agent(
    path: Path | None, clock: FakeClock | None = None
) -> AsyncIterator[_Agent]:
    """Yields an agent with the data directory `path`, and flushes its files when it stops."""
    agent = _Agent(path, clock)
    yield agent
    await agent.registrations.flushed()
    for check_id in list(agent.state.check_entries()):
        agent.runner.stop(check_id)
    await agent.scope.aclose()


async def test_a_service_that_a_request_has_replaced_is_not_in_force_until_the_next_reload() -> (
    None
):
    async with _running_agent(None) as agent:
        await agent.configured.apply([SHOP], [])
        assert [row.service for row in agent.configured.in_force()] == ["shop"]
        await agent.registrations.register_services([SHOP])
        assert not agent.configured.in_force()
        await agent.configured.apply([SHOP], [])
        assert agent.configured.in_force()


async def test_a_reload_does_not_probe_an_unchanged_healthy_device() -> None:
    probes: list[asyncio.StreamWriter] = []
    async with (
        await asyncio.start_server(
            lambda _, writer: probes.append(writer), "127.0.0.1", 0
        ) as device,
        _running_agent(None) as agent,
    ):
        address = f"127.0.0.1:{device.sockets[0].getsockname()[1]}"

        def plc(interval_ns: int) -> ServiceDefinition:
            check = CheckType(tcp=address, interval_ns=interval_ns)
            return ServiceDefinition(c.NodeService(service="plc"), (check,))

        await agent.configured.apply([plc(TTL)], [])
        await until(lambda: probes and agent.state.checks()["service:plc"].status == c.PASSING)
        await agent.configured.apply([plc(TTL), SHOP], [])
        await asyncio.sleep(0.05)
        assert len(probes) == 1
        await agent.configured.apply([plc(2 * TTL)], [])
        await until(lambda: len(probes) == 2)
        for writer in probes:
            writer.close()


async def test_defaults_of_services_and_their_checks() -> None:
    async with _running_agent(None) as agent:
        await agent.registrations.register_services([SHOP])  # without a directory: kept nowhere
        service = agent.state.service("shop")
        own = c.ServiceAddress("10.1.1.1", 80)
        assert service is not None
        assert (service.id, service.weights) == ("shop", c.Weights(1, 1))
        assert service.tagged_addresses == {"lan_ipv4": own, "wan_ipv4": own}
        assert set(agent.state.checks()) == {"service:shop:1", "service:shop:2"}
        names = [check.name for check in agent.state.checks().values()]
        assert names == ["Service 'shop' check", "other"]


async def test_services_and_checks_survive_a_restart(tmp_path: Path) -> None:
    node_check = CheckDefinition(check_id="disk", name="disk", ttl_ns=TTL)
    async with _running_agent(tmp_path) as agent:
        await agent.registrations.register_services([SHOP])
        await agent.registrations.register_check(node_check)
    async with _running_agent(tmp_path) as agent:
        agent.registrations.restore()
        assert agent.state.service_token("shop") == "token"
        assert set(agent.state.checks()) == {"service:shop:1", "service:shop:2", "disk"}
        agent.registrations.remove_service("shop")
        agent.registrations.remove_check("disk")
    async with _running_agent(tmp_path) as agent:
        agent.registrations.restore()
        assert not agent.state.services()
        assert not agent.state.checks()
    files = [path for path in tmp_path.rglob("*") if path.is_file()]
    assert files == []


async def test_ttl_state_survives_a_restart_until_it_expires(tmp_path: Path) -> None:
    clock = FakeClock()
    async with _running_agent(tmp_path, clock) as agent:
        await agent.registrations.register_services([SHOP])
        agent.registrations.heartbeat("service:shop:1", c.PASSING, "fine")
    for expected in ((c.PASSING, "fine"), (c.PASSING, "fine"), (c.CRITICAL, "")):
        async with _running_agent(tmp_path, clock) as agent:
            agent.registrations.restore()
            check = agent.state.check("service:shop:1")
            assert check is not None
            assert (check.status, check.output) == expected
            clock.unix += 29.0
    secrets = [p.stat().st_mode & 0o077 for p in tmp_path.rglob("*") if p.is_file()]
    assert secrets
    assert not any(secrets)


async def test_damaged_files_are_passed_over(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with _running_agent(tmp_path) as agent:
        await agent.registrations.register_services([SHOP])
        agent.registrations.heartbeat("service:shop:1", c.PASSING, "fine")
        await agent.registrations.flushed()
        for directory in ("services", "checks", "checks/state"):
            (tmp_path / directory).mkdir(exist_ok=True)
            (tmp_path / directory / "damaged").write_bytes(b"{")
        for path in (tmp_path / "checks" / "state").iterdir():
            path.write_bytes(b"\xff")
        (tmp_path / "services" / "half.tmp").write_bytes(b"{")
    async with _running_agent(tmp_path) as agent:
        agent.registrations.restore()
        assert set(agent.state.services()) == {"shop"}
        check = agent.state.check("service:shop:1")
        assert check is not None
        assert check.status == c.CRITICAL
    assert caplog.text.count("delete the file") == 2
    assert "cannot restore a check's state" in caplog.text


async def test_a_forbidden_script_is_critical_and_keeps_its_file(tmp_path: Path) -> None:
    script = CheckType(script_args=("true",), interval_ns=10**9)
    check = c.HealthCheck(check_id="script", name="script")

    async def restore(agent: _Agent) -> None:
        agent.registrations.restore()
        await agent.registrations.flushed()
        assert agent.state.checks()["script"].status == c.CRITICAL
        assert agent.registrations.runner.spec("script") is None

    Registration(None, tmp_path / "checks").keep(lambda files: files.check(check, script, ""))
    async with _running_agent(tmp_path) as agent:
        await restore(agent)
    async with _running_agent(tmp_path) as agent:
        await restore(agent)


async def test_a_stored_check_with_thresholds_that_are_now_refused_still_runs(
    tmp_path: Path,
) -> None:
    how = CheckType(ttl_ns=TTL, failures_before_warning=3)
    check = c.HealthCheck(check_id="old", name="old")
    Registration(None, tmp_path / "checks").keep(lambda files: files.check(check, how, ""))
    async with _running_agent(tmp_path) as agent:
        agent.registrations.restore()
        assert agent.registrations.runner.spec("old") is not None


async def test_maintenance_survives_a_restart(tmp_path: Path) -> None:
    async with _running_agent(tmp_path) as agent:
        await agent.registrations.register_services([SHOP])
        await agent.registrations.maintenance.begin("shop", "")
        await agent.registrations.maintenance.begin("shop", "again")
        await agent.registrations.maintenance.begin(None, "disk")
        with pytest.raises(UnknownIdError):
            await agent.registrations.maintenance.begin("x", "")
    async with _running_agent(tmp_path) as agent:
        agent.registrations.restore()
        check = agent.state.check("_service_maintenance:shop")
        assert check is not None
        assert check.status == c.CRITICAL
        assert check.service_name == "shop"
        assert "no reason was provided" in check.notes
        node = agent.state.check(c.NODE_MAINTENANCE)
        assert node is not None
        assert node.notes == "disk"
        agent.registrations.maintenance.end("shop")
        agent.registrations.maintenance.end(None)
    async with _running_agent(tmp_path) as agent:
        agent.registrations.restore()
        assert set(agent.state.checks()) == {"service:shop:1", "service:shop:2"}


async def test_registering_again_keeps_the_status_and_can_replace_checks() -> None:
    async with _running_agent(None) as agent:
        reg = agent.registrations
        await reg.register_services([SHOP])
        reg.heartbeat("service:shop:1", c.PASSING, "fine")
        await reg.register_services([SHOP])
        check = agent.state.check("service:shop:1")
        assert check is not None
        assert check.status == c.PASSING
        single = ServiceDefinition(SHOP.service, (CheckType(ttl_ns=TTL),))
        await reg.register_services([single])
        assert len(agent.state.checks()) == 3
        await reg.register_services([single], replace_existing_checks=True)
        assert set(agent.state.checks()) == {"service:shop"}
        assert agent.runner.stats()["check_ttls"] == "1"


async def test_forbidden_or_unknown_registrations_are_refused() -> None:
    async with _running_agent(None) as agent:
        reg = agent.registrations
        script = CheckDefinition(name="s", script_args=["true"], interval_ns=TTL)
        with pytest.raises(DefinitionError, match="disabled on this agent from remote calls"):
            reg.add_check(script)
        with pytest.raises(DefinitionError, match="disabled on this agent; to enable"):
            reg.add_check(script, local=True)
        with pytest.raises(DefinitionError, match="Check is not valid: Interval must be"):
            reg.add_check(CheckDefinition(name="t", tcp="x:1"))
        with pytest.raises(UnknownIdError):
            reg.remove_service("x")
        with pytest.raises(UnknownIdError):
            reg.remove_check("x")


async def test_services_are_removed_that_were_critical_too_long(tmp_path: Path) -> None:
    async with _running_agent(tmp_path) as agent:
        definition = ServiceDefinition(
            c.NodeService(service="shop"),
            (CheckType(ttl_ns=TTL, deregister_critical_service_after_ns=1),),  # raised to 1 min
        )
        await agent.registrations.register_services([definition])
        agent.clock.at += 59.0
        await agent.registrations.remove_critical()
        assert agent.state.services()
        agent.clock.at += 1.0
        await agent.registrations.remove_critical()
        assert not agent.state.services()


async def test_reload_removes_what_the_files_no_longer_define(tmp_path: Path) -> None:
    disk = CheckDefinition(name="disk", ttl_ns=TTL)
    http = ServiceDefinition(c.NodeService(service="http"))
    async with _running_agent(tmp_path) as agent:
        reg = agent.registrations
        await agent.configured.apply([SHOP, http], [disk])
        await reg.register_services([ServiceDefinition(c.NodeService(service="api"))])
        reg.heartbeat("disk", c.PASSING, "")
        await agent.configured.apply([http], [disk])
        assert set(agent.state.services()) == {"http", "api"}
        check = agent.state.check("disk")
        assert check is not None
        assert check.status == c.PASSING
        await agent.configured.apply([], [])
        assert set(agent.state.services()) == {"api"}
        assert not agent.state.checks()
        await agent.configured.apply([], [])


async def test_first_results_wait_for_probes_alone() -> None:
    async with _running_agent(None) as agent:
        reg = agent.registrations
        reg.add_check(CheckDefinition(name="ttl", ttl_ns=TTL))
        assert reg.first_results()
        tcp = CheckDefinition(name="tcp", tcp="127.0.0.1:1", interval_ns=TTL)
        reg.add_check(tcp)
        assert not reg.first_results()
        agent.state.update_check("tcp", c.PASSING, "", 0.0)
        assert reg.first_results()


async def test_a_registration_fails_if_the_disk_is_full(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    changed = replace(SHOP.service, port=81)
    async with _running_agent(tmp_path) as agent:
        reg = agent.registrations
        capacity = 2
        await reg.register_services([SHOP])
        before = agent.state.services(), agent.state.checks(), _contents(tmp_path)

        def fsync(_handle: int) -> None:
            nonlocal capacity
            capacity -= 1
            if capacity < 0:
                raise OSError(errno.ENOSPC, "No space left on device")

        monkeypatch.setattr(os, "fsync", fsync)
        attempts: tuple[Callable[[], Awaitable[None]], ...] = (
            lambda: reg.register_services([ServiceDefinition(changed, SHOP.checks, "new")]),
            lambda: reg.register_check(CheckDefinition(name="new", ttl_ns=TTL)),
            lambda: reg.maintenance.begin(None, ""),
            lambda: reg.maintenance.begin("shop", ""),
        )
        for attempt in attempts:
            with pytest.raises(NotKeptError, match=r"nothing was changed.*No space left on device"):
                await attempt()
            assert (agent.state.services(), agent.state.checks(), _contents(tmp_path)) == before


def _contents(directory: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}
