"""Permissions on an agent (agent/acl_test.go): its services, checks, members, and its master token."""

import asyncio
import time
from collections.abc import Awaitable, Callable
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from proconsul.acl.remote_rows import Environment
from proconsul.acl.resolver import TokenResolver
from proconsul.acl.token_rows import NothingKnown
from proconsul.agent import access as access_module
from proconsul.agent.access import AgentAccess
from proconsul.agent.agent import Agent
from proconsul.agent.local_state import LocalState
from proconsul.agent.membership import AgentMembership
from proconsul.agent.tokens import AgentTokenKind, AgentTokens
from proconsul.domain import errors
from proconsul.domain.acl.authorizer import NOBODY
from proconsul.domain.acl.types import ACLPolicy, ACLRole, ACLToken
from proconsul.domain.catalog import types as c
from proconsul.domain.catalog.definitions import CheckType, UnknownIdError
from proconsul.federation.status.probed_route import ProbedRoute
from proconsul.federation.status.reports import ProbeSummary
from proconsul.gossip.core.serf import Member, MemberStatus
from proconsul.rpc.table import Method
from proconsul.settings.acl import AclSettings
from proconsul.telemetry.metrics import Metrics
from tests.support.probe_report_support import failure, summary

RULES = {
    "web": 'service "web" { policy = "write" }',
    "db": 'service "db" { policy = "write" }',
    "node": 'node "me" { policy = "write" }',
    "reader": 'node_prefix "" { policy = "read" } service_prefix "" { policy = "read" }',
    "agent": 'agent "me" { policy = "read" }',
    "operator": 'operator = "write"',
}


class Tokens:
    """Tokens whose secrets are the names of their rules."""

    def token(self, secret: str) -> tuple[bool, ACLToken | None]:
        rules = RULES.get(secret)
        if secret == "anonymous":
            return True, ACLToken(secret_id=secret)
        # Of before 1.4, these know prefixes only; here names that are no prefix of each other.
        return True, None if rules is None else ACLToken(secret_id=secret, rules=_legacy(rules))

    def policy(self, _policy_id: str) -> tuple[bool, ACLPolicy | None]:
        return True, None

    def role(self, _role_id: str) -> tuple[bool, ACLRole | None]:
        return True, None

    def needs_bootstrap(self) -> bool:
        return False

    def on_change(self, callback: Callable[[], None]) -> None:
        pass


def _legacy(rules: str) -> str:
    return rules.replace("_prefix", "")


async def _nobody(_method: Method, _request: Any) -> Any:
    raise errors.NoServersError


def world(
    *,
    enabled: bool = True,
    local: LocalState | None = None,
    source: NothingKnown | None = None,
    **settings: Any,
) -> AgentAccess:
    local = local or LocalState("me", 300.0, discard_output=False)
    local.add_service(c.NodeService(id="web1", service="web"))
    web_check = c.HealthCheck(check_id="up", node="me", service_id="web1", service_name="web")
    local.add_check(web_check, now=0.0)
    local.add_check(c.HealthCheck(check_id="disk", node="me"), now=0.0)
    tokens = AgentTokens()
    tokens.load({AgentTokenKind.AGENT_MASTER: "master"}, {})
    resolver = TokenResolver(
        AclSettings(enabled=enabled, default_policy="deny", **settings),
        source or Tokens(),
        Environment(
            "dc1", "dc1", _nobody, lambda _name, work: asyncio.ensure_future(work),
            time.monotonic, time.time_ns, Metrics(),
        ),
    )  # fmt: skip
    return AgentAccess("me", resolver, tokens, local)


def service(name: str, **fields: Any) -> c.NodeService:
    return c.NodeService(service=name, **fields)


def check(**fields: Any) -> c.HealthCheck:
    return c.HealthCheck(node="me", **fields)


async def run_check(
    access: AgentAccess, token: str, authorize: Callable[..., None], subject: Any
) -> None:
    authorize(await access.authorizer(token), subject)


def lacks(resource: str, name: str, level: str = "write") -> str:
    return f"token lacks permission '{resource}:{level}' on \"{name}\""


PROXY = service(
    "web", kind=c.CONNECT_PROXY, proxy=c.ConnectProxyConfig(destination_service_name="db")
)
type Operation = Callable[[AgentAccess, str], Awaitable[None]]
CASES: list[tuple[Operation, dict[str, str]]] = [
    (lambda a, t: a.require_service_write(t, service("web")),
     {"web": "", "db": lacks("service", "web")}),
    (lambda a, t: a.require_service_write(t, service("db", id="web1")),
     {"db": lacks("service", "db"), "web": lacks("service", "db")}),
    (lambda a, t: a.require_service_write(t, PROXY), {"web": lacks("service", "db")}),
    (lambda a, t: a.require_service_write(t, service("db", id="d"), ["up"]), {"db": "-"}),
    (lambda a, t: a.require_service_write(t, service("db", id="d"), ["disk"]),
     {"db": lacks("node", "me")}),
    (lambda a, t: a.require_service_write(t, service("db", id="d"), ["_service_maintenance:web1"]),
     {"db": lacks("node", "me")}),
    (lambda a, t: a.require_service_write(t, service("db", id="d"), ["_stopping:web1"]),
     {"db": lacks("node", "me")}),
    (lambda a, t: a.require_service_write(t, service("web", id="web1"), ["up", "new"]), {"web": ""}),
    (lambda a, t: run_check(a, t, a.authorize_service_update, "web1"),
     {"web": "", "db": "-", "reader": lacks("service", "web")}),
    (lambda a, t: run_check(a, t, a.authorize_check, check(check_id="new", service_id="web1")),
     {"web": "", "node": "-", "reader": lacks("service", "web")}),
    (lambda a, t: run_check(a, t, a.authorize_check, check(check_id="new")),
     {"node": "", "web": lacks("node", "me")}),
    (lambda a, t: run_check(a, t, a.authorize_check, check(check_id="up")),
     {"node": "-", "web": lacks("node", "me")}),
    (lambda a, t: run_check(a, t, a.authorize_check_update, "up"), {"web": "", "node": "-"}),
    (lambda a, t: run_check(a, t, a.authorize_check_update, "disk"),
     {"node": "", "web": lacks("node", "me")}),
    (lambda a, t: a.require_agent_read(t), {"agent": "", "master": "", "web": lacks("agent", "me", "read")}),
    (lambda a, t: a.require_agent_write(t), {"agent": lacks("agent", "me"), "master": ""}),
    (lambda a, t: a.require_operator_write(t),
     {"operator": "", **dict.fromkeys(("master", ""), "token lacks permission 'operator:write'")}),
    (lambda a, t: a.require_federation_read(t),
     {"operator": "", "master": "", "agent": 'the token needs operator = "read"'}),
    (lambda a, t: run_check(a, t, a.authorize_maintenance, None),
     {"node": "", "master": lacks("node", "me")}),
]  # fmt: skip


@pytest.mark.parametrize(("operation", "responses"), CASES)
async def test_each_operation_needs_its_permissions(
    operation: Operation, responses: dict[str, str]
) -> None:
    access = world()
    for token, refusal in responses.items():
        if not refusal:
            await operation(access, token)
            continue
        with pytest.raises(errors.PermissionDeniedError) as caught:
            await operation(access, token)
        cause = "" if refusal == "-" else f": {refusal}"
        assert str(caught.value) == f"Permission denied{cause}"
    await operation(world(enabled=False), "whatever")


async def test_whether_a_hidden_service_or_check_exists_is_not_revealed() -> None:
    access = world()
    for authorize, there in (
        (access.authorize_service_update, "web1"),
        (access.authorize_check_update, "up"),
    ):
        for service_id in (there, "none"):
            with pytest.raises(errors.PermissionDeniedError) as caught:
                await run_check(access, "", authorize, service_id)
            assert str(caught.value) == "Permission denied"
    for service_id in ("web1", "none"):
        assert await access.visible_service("node", service_id) is None
        with pytest.raises(errors.PermissionDeniedError):
            await access.visible_service("", service_id)
    assert await access.visible_service("reader", "web1") is not None


async def test_a_check_follows_only_services_that_the_caller_may_read() -> None:
    access = world()
    follows = CheckType(alias_service="web1")
    for token in ("web", "reader"):
        await access.require_alias_read(token, [follows])
    await access.require_alias_read("db", [CheckType(alias_service="none"), CheckType(tcp="x:1")])
    with pytest.raises(errors.PermissionDeniedError):
        await access.require_alias_read("db", [follows])


async def test_only_what_may_be_read_is_shown() -> None:
    access = world()
    assert list((await access.services("web")).rows) == ["web1"]
    assert list((await access.services("db")).rows) == []
    assert [item.id for item in await access.services_named("web", "web")] == ["web1"]
    with pytest.raises(errors.PermissionDeniedError):
        await access.services_named("db", "web")
    assert list((await access.checks("web")).rows) == ["up"]
    assert list((await access.checks("node")).rows) == ["disk"]


async def test_only_members_that_may_be_read_are_shown() -> None:
    members = [Member(name, ("10.0.0.1", 1), {}, MemberStatus.ALIVE) for name in ("me", "you")]
    core = SimpleNamespace(lan=SimpleNamespace(members=lambda: members), wan=None, federation=None)
    membership = AgentMembership("dc1", core, world())
    assert (await membership.members(False, "reader")).rows == members
    assert (await membership.members(False, "node")).rows == members[:1]
    assert (await membership.members(True, "reader")).rows == []


@pytest.mark.parametrize(
    ("token", "error"), [("none", errors.AclNotFoundError), ("allow", errors.RootDeniedError)]
)
async def test_tokens_that_are_none(token: str, error: type[Exception]) -> None:
    with pytest.raises(error):
        await world().authorizer(token)


async def test_unregistered_services_and_checks_cannot_be_changed() -> None:
    access = world()
    with pytest.raises(UnknownIdError, match='Unknown service ID "nope"'):
        await run_check(access, "web", access.authorize_service_update, "nope")
    with pytest.raises(UnknownIdError, match='Unknown check ID "nope"'):
        await run_check(access, "web", access.authorize_check_update, "nope")
    without = world(enabled=False)
    with pytest.raises(UnknownIdError):
        await run_check(without, "", without.authorize_service_update, "nope")


def test_only_the_secrets_of_known_tokens_are_kept_from_the_log() -> None:
    words = ("web", "master", "invented", "anonymous", "")
    assert list(filter(world().is_secret, words)) == ["web", "master"]


def test_only_tokens_that_exist_identify_a_client() -> None:
    access = world()
    tokens = ("web", "master", "invented", "manage", "x" * 2000, "web")
    assert [access.has_been_valid(token) for token in tokens] == [
        True,
        True,
        False,
        False,
        False,
        True,
    ]


@pytest.mark.parametrize(
    ("service_id", "check_id"),
    [("WEB1", "own"), ("web2", "own"), ("Consul", "own"), ("db", "UP"), ("db", "LOAD")],
)
async def test_a_foreign_id_cannot_be_taken_in_another_case(service_id: str, check_id: str) -> None:
    """Its deregistration, with the agent's token, would remove the owner's row from the catalog."""
    local = LocalState("me", 300.0)
    local.add_service(service("web", id="Web2"))
    local.add_check(c.HealthCheck(check_id="Load"), now=0.0)
    access = world(local=local)
    await access.require_service_write("web", service("web", id="WEB1"), ["UP"])
    with pytest.raises(errors.PermissionDeniedError):
        await access.require_service_write("db", service("db", id=service_id), [check_id])


@pytest.mark.parametrize(("token", "is_reported"), [("reader", False), ("db", True), ("", False)])
async def test_only_a_caller_with_a_token_learns_that_rows_are_hidden(
    token: str, is_reported: bool
) -> None:
    assert (await world().services(token)).is_filtered == is_reported
    assert (await world().checks(token)).is_filtered == is_reported


async def test_an_unverifiable_token_is_denied_with_the_cause_but_the_master_token_works(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(Tokens, "token", lambda *_: (False, None))
    primary = ProbedRoute(datacenter="dc1", primary=True, findings=(failure("dc1", "no-gateway"),))
    report = ProbeSummary(**summary(primary, here="dc2"))
    agent = Mock(access=world())
    agent._diagnose_outage = lambda token: Agent._diagnose_outage(agent, token)
    agent.core.federation_status = AsyncMock(return_value=report)
    with pytest.raises(errors.PermissionDeniedError, match=r"not reachable \(no-gateway\)"):
        await Agent.require_verifiable(agent, "operator")
    agent.core.federation_status.assert_awaited_once_with("operator", NOBODY)
    await Agent.require_verifiable(agent, "master")


async def test_a_service_without_an_id_cannot_take_the_id_of_another_one() -> None:
    local = LocalState("me", 300.0, discard_output=False)
    local.add_service(c.NodeService(id="db", service="web"))
    with pytest.raises(errors.PermissionDeniedError):
        await world(local=local).require_service_write("db", service("db"))


async def test_the_agent_checks_an_alias_only_if_it_follows_one_of_its_own_services() -> None:
    access = world()
    await access.require_alias_read("db", [CheckType(alias_service="web1", alias_node="far")])
    with pytest.raises(errors.PermissionDeniedError):
        await access.require_alias_read("db", [CheckType(alias_service="web1")])


async def test_a_token_that_could_register_an_id_learns_that_it_is_free() -> None:
    access = world()
    assert await access.visible_service("db", "free") is None
    with pytest.raises(UnknownIdError):
        await run_check(access, "node", access.authorize_check_update, "free")


@pytest.mark.parametrize(("limit", "identifies"), [(3, True), (2, False)])
async def test_a_token_that_is_too_long_identifies_no_client(
    limit: int, identifies: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(access_module, "TOKEN_CHARS_MAX", limit)
    assert world().has_been_valid("web") == identifies


async def test_a_token_identifies_no_client_while_the_servers_are_asked_about_it() -> None:
    access = world(source=NothingKnown())
    assert not access.has_been_valid("web")
    await access.authorizer("web")


async def test_the_tokens_that_identify_clients_are_limited(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(access_module, "ENTRIES_MAX", 2)
    access = world()
    for token in RULES:
        assert access.has_been_valid(token)
        assert len(access._valid) <= 2


@pytest.mark.parametrize("down_policy", ["deny", "allow"])
async def test_a_token_is_unverifiable_only_if_the_down_policy_denies_it(down_policy: str) -> None:
    access = world(source=NothingKnown(), down_policy=down_policy)
    assert await access.is_unverifiable("web") == (down_policy == "deny")
    assert not await world(down_policy=down_policy).is_unverifiable("web")
