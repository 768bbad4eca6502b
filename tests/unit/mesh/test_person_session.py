"""When `connect dial` and `connect proxy` end by themselves, and when a token does. The time is virtual."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import nullcontext
from datetime import datetime, time, timedelta
from functools import partial
from types import SimpleNamespace
from typing import Any

import pytest

from proconsul.cli.acl.viewer import lifetime_ns
from proconsul.client import ConnectionSettings, NoResponseError, calls
from proconsul.client.models import ACLToken, AgentService
from proconsul.domain.errors import AclNotFoundError, UncheckedTokenError
from proconsul.mesh.builtin_proxy import process
from proconsul.mesh.builtin_proxy.agent_api import AgentApi
from proconsul.mesh.builtin_proxy.config import from_registration
from proconsul.mesh.builtin_proxy.person_session import PersonSession
from proconsul.runtime.scope import TaskScope
from proconsul.util.command_errors import CommandError, UsageError

pytestmark = pytest.mark.virtual_time

REGISTRATION = {"Kind": "connect-proxy", "Port": 1, "Proxy": {"DestinationServiceName": "web"}}


class Desk:
    """A command that runs for an hour with the token `first`."""

    def __init__(self, description: str = "person ada") -> None:
        self.tokens = {"first": description}
        self.saved = "first"
        self.is_down = False
        self.renewed: list[str] = []
        session = PersonSession("first", lambda: self.saved, self._execute)
        self.command = asyncio.ensure_future(
            session.guard(asyncio.sleep(3600), self.renewed.append)
        )

    async def _execute(self, secret: str, _call: object) -> ACLToken:
        if self.is_down:
            raise NoResponseError("the agent is down")
        if secret not in self.tokens:
            raise AclNotFoundError
        return ACLToken(description=self.tokens[secret])


@pytest.mark.parametrize("successor", [{}, {"second": "person bob"}])
async def test_it_ends_within_half_a_minute_of_her_last_token(successor: dict[str, str]) -> None:
    desk = Desk()
    await asyncio.sleep(61)
    desk.tokens = successor
    desk.saved = "second"
    with pytest.raises(CommandError, match="The token of ada has expired"):
        await asyncio.wait_for(desk.command, 30)


async def test_it_goes_on_with_the_token_of_her_next_sign_in_and_during_an_outage() -> None:
    desk = Desk()
    await asyncio.sleep(61)
    desk.tokens = {"second": "person ada"}
    desk.saved = "second"
    await asyncio.sleep(60)
    desk.is_down = True
    await desk.command
    assert desk.renewed == ["second"]


async def test_the_end_of_a_programs_token_ends_nothing() -> None:
    desk = Desk("a backup job")
    await asyncio.sleep(61)
    desk.tokens = {}
    assert await desk.command is None


async def test_a_date_is_the_last_day_of_a_token_in_local_time() -> None:
    tomorrow = datetime.now().astimezone().date() + timedelta(days=1)
    end = datetime.now().astimezone() + timedelta(
        microseconds=lifetime_ns(tomorrow.isoformat()) / 1000
    )
    assert abs(
        end - datetime.combine(tomorrow + timedelta(days=1), time()).astimezone()
    ) < timedelta(hours=2)
    for invalid in ("2001-01-01", "2030-02-30", "9999-12-31"):
        with pytest.raises(UsageError, match="YYYY-MM-DD"):
            lifetime_ns(invalid)


async def test_the_watches_of_a_proxy_start_again_with_her_new_token_and_report_refusals() -> None:
    errors = [NoResponseError("down"), UncheckedTokenError(), AclNotFoundError()]
    seen: list[str] = []

    def client(token: str) -> Any:
        async def watch(_call: object, **_options: object) -> AsyncIterator[str]:
            if errors:
                raise errors.pop(0)
            yield token
            await asyncio.Event().wait()

        return SimpleNamespace(watch=watch, using=client)

    async def changed(token: str) -> None:
        seen.append(token)

    agent = AgentApi(client("first"))
    async with TaskScope("proxy") as scope:
        refused = partial(seen.append, "refused")
        _ = scope.spawn("watch", agent.follow(calls.agent.ca_roots(), changed, refused))
        await asyncio.sleep(10)
        agent.use_token("second")
        await asyncio.sleep(10)
    assert seen == ["refused", "first", "second"]


@pytest.mark.parametrize(
    ("owner", "lag_s", "expected"),
    [
        ("person ada", 0, ["first", "second"]),
        ("person ada", 1, ["first", "second"]),
        ("person ada", 60, ["first", "refused"]),
        ("person bob", 0, ["first", "refused"]),
    ],
)
async def test_a_proxy_denies_its_callers_only_if_no_new_token_of_hers_replaces_a_refused_one(
    monkeypatch: pytest.MonkeyPatch, owner: str, lag_s: float, expected: list[str]
) -> None:
    tokens = {"first": "person ada"}
    signed_in = asyncio.Event()
    seen: list[str] = []

    class FakeClient(nullcontext[None]):
        def __init__(self, settings: ConnectionSettings) -> None:
            super().__init__()
            self.settings = settings

        def using(self, token: str) -> FakeClient:
            return FakeClient(self.settings._replace(token=token))

        async def execute(self, _call: object) -> ACLToken:
            if self.settings.token not in tokens:
                raise AclNotFoundError
            return ACLToken(description=tokens[self.settings.token])

        async def watch(self, call: object, **_options: object) -> AsyncIterator[str]:
            await self.execute(call)
            yield self.settings.token
            await (signed_in if self.settings.token == "first" else asyncio.Event()).wait()
            raise AclNotFoundError

    async def changed(token: str) -> None:
        seen.append(token)

    async def serve(_proxy: object, agent: AgentApi, *_rest: object) -> None:
        await agent.follow(calls.agent.ca_roots(), changed, partial(seen.append, "refused"))

    def read_secret() -> str:
        return "second" if signed_in.is_set() else "first"

    monkeypatch.setattr(process, "AsyncClient", FakeClient)
    monkeypatch.setattr(process, "_serve", serve)
    monkeypatch.setattr(process, "allow_open_files", lambda _: None)
    monkeypatch.setattr(asyncio.get_running_loop(), "add_signal_handler", lambda *_: None)
    config = from_registration(AgentService.from_raw(REGISTRATION))
    settings = ConnectionSettings(token="first")
    async with TaskScope("test") as scope:
        run = process.run(config, settings, definition=None, pprof=None, read_secret=read_secret)
        _ = scope.spawn("proxy", run)
        await asyncio.sleep(1)
        del tokens["first"]
        signed_in.set()
        if lag_s:
            asyncio.get_running_loop().call_later(lag_s, tokens.update, {"second": owner})
        else:
            tokens["second"] = owner
        await asyncio.sleep(4)
    assert list(dict.fromkeys(seen)) == expected
