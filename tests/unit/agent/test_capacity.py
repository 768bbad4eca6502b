"""The services and checks of an agent are limited together, but only requests over HTTP are refused."""

from pathlib import Path

import pytest

from proconsul.agent import capacity
from proconsul.agent.sync.catalog_writer import CatalogWriter
from proconsul.agent.sync.changes import send_changes
from proconsul.domain.catalog.definitions import CheckDefinition, DefinitionError, ServiceDefinition
from proconsul.domain.catalog.types import ConnectProxyConfig, NodeService
from tests.support.services_support import NODE, FakeCatalog, tokens
from tests.unit.agent.services.test_many_checks import TTL, _registrations, _service


@pytest.fixture
def four_rows_of_a_name(monkeypatch: pytest.MonkeyPatch) -> None:
    """There is capacity for four small rows of one name, and for six in all."""
    monkeypatch.setattr(capacity, "NAME_BYTES_MAX", int(4.5 * capacity.ROW_BYTES))
    monkeypatch.setattr(capacity, "BYTES_MAX", int(6.5 * capacity.ROW_BYTES))


def _web(number: int) -> ServiceDefinition:
    """An instance with one check."""
    return ServiceDefinition(NodeService(id=f"web{number}", service="web"), (TTL,))


@pytest.mark.usefixtures("four_rows_of_a_name")
async def test_one_name_leaves_capacity_for_others_until_the_agent_is_full(tmp_path: Path) -> None:
    async with _registrations(tmp_path) as (registrations, state):
        await registrations.register_services([_web(1), _web(2)])
        with pytest.raises(DefinitionError, match=r'checks of "web" would take .* deregister some'):
            await registrations.register_services([_web(3)])
        with pytest.raises(DefinitionError, match='checks of "web" would take'):
            await registrations.register_check(
                CheckDefinition(name="c", service_id="web1", ttl_ns=1)
            )
        await registrations.register_services([_service("db", TTL)])
        with pytest.raises(DefinitionError, match="the services and checks would take"):
            await registrations.register_check(CheckDefinition(name="disk", ttl_ns=1))
        assert len(state.services()) == len(list((tmp_path / "services").iterdir())) == 3


@pytest.mark.virtual_time
@pytest.mark.usefixtures("four_rows_of_a_name")
async def test_large_texts_count_with_their_size() -> None:
    async with _registrations() as (registrations, _):
        text = "x" * 40_000
        refused = pytest.raises(DefinitionError, match="would take more")
        with refused:
            proxy = ConnectProxyConfig(config={"a": text})
            await registrations.register_services([_service("a", proxy=proxy)])
        with refused:
            check = CheckDefinition(name="c", http="http://a", interval_ns=1, body=text)
            await registrations.register_check(check)
        with refused:
            await registrations.maintenance.begin(None, text)


@pytest.mark.virtual_time
@pytest.mark.usefixtures("four_rows_of_a_name")
async def test_capacity_is_free_again_when_the_catalog_has_dropped_a_service() -> None:
    async with _registrations() as (registrations, state):
        await registrations.register_services([_web(1), _web(2)])
        registrations.remove_service("web1")
        with pytest.raises(DefinitionError, match="would take more"):
            await registrations.register_services([_web(3)])
        await send_changes(state, CatalogWriter(NODE, state, FakeCatalog(), tokens()))
        await registrations.register_services([_web(3)])


async def test_a_full_agent_restores_its_files_and_accepts_its_configuration_and_replacements(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with _registrations(tmp_path) as (registrations, _):
        await registrations.register_services([_web(1), _web(2)])
    monkeypatch.setattr(capacity, "BYTES_MAX", 3 * capacity.ROW_BYTES)
    async with _registrations(tmp_path) as (registrations, state):
        registrations.restore()
        with pytest.raises(DefinitionError, match="would take more"):
            await registrations.register_services([_web(3)])
        registrations.add_service(_web(4), local=True)
        await registrations.register_services([_web(1)])
        await registrations.maintenance.begin("web1", "an upgrade")
        assert (len(state.services()), len(state.checks())) == (3, 4)


def test_ten_thousand_ordinary_services_with_a_check_each_fit() -> None:
    service = NodeService(id="x" * 80, service="web", tags=["x" * 60] * 10, meta={"a": "b"})
    check = CheckDefinition(name="alive", http="http://a", interval_ns=1)
    of_check = capacity.check_claim(check.health_check("n"), check, "", service)
    assert 10_000 * (capacity.service_claim(service, "").size + of_check.size) < capacity.BYTES_MAX
