"""Which tokens may register a gateway or a server over HTTP, and which token a registration keeps."""

from collections.abc import Awaitable, Callable
from contextlib import nullcontext
from itertools import product
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from proconsul.agent.local_state import LocalState
from proconsul.agent.services.guarded import GuardedRegistrations
from proconsul.domain.catalog import types as c
from proconsul.domain.catalog.definitions import CheckDefinition, ServiceDefinition, UnknownIdError
from proconsul.domain.errors import PermissionDeniedError
from tests.unit.agent.test_access import RULES, world

GATEWAY = c.NodeService(kind=c.MESH_GATEWAY, id="web", service="web")
NAMESAKE = c.NodeService(id="web", service="web")


class Guarded:
    """The guard of an agent with ACLs. `registrations` records what has passed it."""

    def __init__(
        self,
        local: c.NodeService | None = None,
        in_catalog: c.NodeService | None = None,
        *,
        has_managed_ca: bool = True,
    ) -> None:
        async def run(change: Callable[[], Awaitable[None]]) -> None:
            await change()

        state = LocalState("me", 300.0, discard_output=False)
        if local:
            state.add_service(local)
        rows = in_catalog and [SimpleNamespace(service=in_catalog)]
        self.registrations = AsyncMock(in_order=run, with_sidecar=lambda first, _: [first])
        self.guard = GuardedRegistrations(
            Mock(node_name="me", datacenter="dc1"),
            self.registrations,
            state,
            world(local=state),
            AsyncMock(),
            AsyncMock(return_value=SimpleNamespace(nodes=rows)),
            has_managed_ca=has_managed_ca,
        )

    async def add(self, definition: ServiceDefinition, token: str) -> ServiceDefinition:
        await self.guard.add_service(definition, replace_existing_checks=False, token=token)
        return self.registrations.register_services.call_args.args[0][0]


async def test_the_token_of_a_service_registers_a_gateway_only_where_one_has_its_name() -> None:
    for local, in_catalog in product((None, NAMESAKE, GATEWAY), repeat=2):
        is_allowed = GATEWAY in (local, in_catalog)
        with nullcontext() if is_allowed else pytest.raises(PermissionDeniedError):
            await Guarded(local, in_catalog).add(ServiceDefinition(GATEWAY), "web")


async def test_with_a_managed_ca_only_the_token_of_the_node_announces_a_server(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    services = 'service_prefix "" { policy = "write" }'
    monkeypatch.setitem(RULES, "services", services)
    monkeypatch.setitem(RULES, "both", f"{services} {RULES['node']}")
    for name, token, managed in product(("web", "consul"), ("services", "both"), (False, True)):
        definition = ServiceDefinition(c.NodeService(service=name))
        is_denied = (name, token, managed) == ("consul", "services", True)
        with pytest.raises(PermissionDeniedError) if is_denied else nullcontext():
            await Guarded(has_managed_ca=managed).add(definition, token)


@pytest.mark.parametrize(("of_request", "in_body"), [("web", "db"), ("", "web")])
async def test_a_service_keeps_the_token_that_was_checked(of_request: str, in_body: str) -> None:
    definition = ServiceDefinition(NAMESAKE, token=in_body)
    assert (await Guarded().add(definition, of_request)).token == "web"


async def test_a_check_needs_its_service_and_keeps_the_token_of_the_request() -> None:
    check = CheckDefinition(name="alive", service_id="web", ttl_ns=10**9, token="db")
    guarded = Guarded(NAMESAKE)
    await guarded.guard.add_check(check, "web")
    assert guarded.registrations.register_check.call_args.args[0].token == "web"
    with pytest.raises(UnknownIdError):
        await Guarded().guard.add_check(check, "node")
