"""Tokens to authorizers: from a server's state, and by asking others (agent/consul/acl_test.go)."""

import asyncio
from copy import replace
from typing import Any
from unittest import mock

import pytest

from proconsul.acl import resolver as resolver_module
from proconsul.acl.remote_rows import INDEX_WITHOUT_TOKENS, UNUSED_S, Environment, RowCache
from proconsul.acl.resolver import TokenResolver
from proconsul.acl.token_rows import NothingKnown
from proconsul.domain import errors
from proconsul.domain.acl.authorizer import EVERYTHING
from proconsul.domain.acl.requests import (
    ACLPolicyBatchResponse,
    ACLRoleBatchResponse,
    ACLTokenResponse,
)
from proconsul.domain.acl.types import ACLLink, ACLPolicy, ACLRole, ACLServiceIdentity, ACLToken
from proconsul.domain.base import raw_time
from proconsul.domain.error_decoder import remote_error
from proconsul.rpc import methods
from proconsul.rpc.table import Method
from proconsul.runtime.scheduler import budget_s
from proconsul.runtime.sweeper import SWEEP_S
from proconsul.settings.acl import AclSettings
from proconsul.telemetry.metrics import Metrics
from proconsul.util.errors import ProconsulError
from proconsul.util.synchronous import WOULD_WAIT, run_synchronously
from tests.support.waiting import until

pytestmark = pytest.mark.deadline(30)


POLICY = ACLPolicy(id="p", name="reads", rules='key_prefix "" { policy = "read" }')
TOKEN = ACLToken(accessor_id="a", secret_id="s", policies=[ACLLink("p")])


class Servers:
    """The servers that a client asks: what they know, and what they were asked."""

    def __init__(self) -> None:
        self.tokens = {"s": TOKEN, "anonymous": ACLToken(accessor_id="anon")}
        self.policies = {"p": POLICY}
        self.roles: dict[str, ACLRole] = {}
        self.requests: list[str] = []
        self.failure: Exception | None = None
        self.policy_failure: Exception | None = None
        self.source_datacenter = "dc1"
        self.index_without: int | None = None
        """The index of responses without a token; None if an unknown token is an error."""
        self.next_token: ACLToken | None = None
        """What the token becomes before its policies are asked for, which is refused then."""

        self.gives_policies = asyncio.Event()
        self.gives_policies.set()

    async def call(self, method: Method, request: Any) -> Any:
        self.requests.append(method)
        await asyncio.sleep(0)
        if method == methods.ACL_POLICY_RESOLVE:
            await self.gives_policies.wait()
            if self.policy_failure is not None:
                raise self.policy_failure
        if self.failure is not None:
            raise self.failure
        match method:
            case methods.ACL_TOKEN_READ:
                if request.token_id not in self.tokens:
                    if self.index_without is not None:
                        return ACLTokenResponse(index=self.index_without)
                    raise errors.AclNotFoundError
                token = self.tokens[request.token_id]
                return ACLTokenResponse(token=token, source_datacenter=self.source_datacenter)
            case methods.ACL_POLICY_RESOLVE if self.next_token is not None:
                self.tokens["s"], self.next_token = self.next_token, None
                raise errors.PermissionDeniedError
            case methods.ACL_POLICY_RESOLVE:
                found = [self.policies[i] for i in request.policy_ids if i in self.policies]
                return ACLPolicyBatchResponse(policies=found or None)
            case _:
                roles = [self.roles[i] for i in request.role_ids if i in self.roles]
                return ACLRoleBatchResponse(roles=roles or None)


class World:
    """A resolver with nothing of its own, and a clock."""

    def __init__(self, *, may_be_disabled: bool = True, **settings: Any) -> None:
        self.servers = Servers()
        self.now = 100.0
        loop = asyncio.get_running_loop()
        self.resolver = TokenResolver(
            AclSettings(**{"enabled": True, "default_policy": "deny", **settings}),
            NothingKnown(),
            Environment(
                "dc1", "dc1", self.servers.call,
                lambda _name, work: loop.create_task(work),
                lambda: self.now, lambda: int(self.now * 1e9), Metrics(lambda: self.now),
            ),
            may_be_disabled=may_be_disabled,
        )  # fmt: skip

    async def reads(self, secret: str = "s") -> bool:
        return (await self.resolver.resolve(secret)).key_read("k")


async def test_a_token_is_requested_once_and_then_known_until_its_time_is_over() -> None:
    world = World()
    assert world.resolver.known("s") is None
    assert await asyncio.gather(*(world.reads() for _ in range(5))) == [True] * 5
    assert sorted(world.servers.requests, key=str) == [
        methods.ACL_POLICY_RESOLVE,
        methods.ACL_TOKEN_READ,
    ]
    assert world.resolver.known("s") is await world.resolver.resolve("s")
    world.now += 31
    assert world.resolver.known("s") is None
    assert await world.reads()
    assert len(world.servers.requests) == 4


async def test_tokens_with_equal_rules_get_the_same_authorizer() -> None:
    world = World()
    world.servers.tokens["t"] = ACLToken(accessor_id="b", secret_id="t", policies=[ACLLink("p")])
    assert await world.resolver.resolve("s") is await world.resolver.resolve("t")


async def test_roles_bring_their_policies_and_identities() -> None:
    world = World()
    world.servers.roles["r"] = ACLRole(
        id="r", policies=[ACLLink("p")], service_identities=[ACLServiceIdentity("web")]
    )
    world.servers.tokens["t"] = ACLToken(secret_id="t", roles=[ACLLink("r")])
    authorizer = await world.resolver.resolve("t")
    assert authorizer.key_read("k")
    assert authorizer.service_write("web-sidecar-proxy")
    assert not authorizer.service_write("api")


async def test_others_are_scheduled_while_long_rules_are_read_which_no_request_pays_for() -> None:
    world = World()
    budget_s.set(0.0)
    rules = "\n".join(f'key "{n}" {{ policy = "read" }}' for n in range(3000))
    rules += '\nkey "k" { policy = "read" }'
    world.servers.policies["p"] = replace(POLICY, rules=rules)
    reading = asyncio.ensure_future(world.reads())
    iterations = 0
    while not reading.done():
        await asyncio.sleep(0)
        iterations += 1
    assert reading.result()
    assert iterations > 10


async def test_policies_for_other_datacenters_do_not_count() -> None:
    world = World()
    world.servers.policies["p"] = ACLPolicy(id="p", rules=POLICY.rules, datacenters=["dc2"])
    assert not await world.reads()


async def test_unknown_and_root_tokens_are_refused() -> None:
    world = World()
    with pytest.raises(errors.AclNotFoundError):
        await world.resolver.resolve("nobody")
    for root in ("allow", "deny", "manage"):
        with pytest.raises(errors.RootDeniedError, match="Cannot resolve root ACL"):
            await world.resolver.resolve(root)


@pytest.mark.parametrize("index", [None, 1, 7])
@pytest.mark.parametrize("down_policy", ["extend-cache", "async-cache"])
async def test_a_token_that_was_too_new_works_as_soon_as_the_servers_have_it(
    index: int | None, down_policy: str
) -> None:
    """Consul #12885."""
    world = World(down_policy=down_policy)
    world.servers.index_without = index
    with pytest.raises(errors.AclNotFoundError):
        await world.resolver.resolve("new")
    world.servers.tokens["new"] = TOKEN
    assert world.resolver.peek("new") == (False, None)
    assert await world.reads("new")


@pytest.mark.parametrize("down_policy", ["extend-cache", "allow"])
async def test_a_refused_token_stays_refused_when_the_servers_fail(down_policy: str) -> None:
    world = World(default_policy="allow", down_policy=down_policy)
    for failure in (None, errors.NoServersError()):
        world.servers.failure = failure
        with pytest.raises(errors.AclNotFoundError):
            await world.resolver.resolve("deleted")


async def test_a_local_token_of_another_datacenter_is_refused() -> None:
    world = World()
    world.servers.tokens["l"] = ACLToken(secret_id="l", local=True)
    world.servers.source_datacenter = "dc2"
    with pytest.raises(errors.PermissionDeniedError, match='local token in datacenter "dc2"'):
        await world.resolver.resolve("l")


@pytest.mark.parametrize(
    ("down_policy", "cached", "fresh"),
    [
        ("allow", True, True),
        ("deny", False, False),
        ("extend-cache", True, False),
        ("async-cache", True, False),
    ],
)
async def test_when_nobody_responds_the_down_policy_decides(
    down_policy: str, cached: bool, fresh: bool
) -> None:
    world = World(down_policy=down_policy)
    assert await world.reads()
    world.servers.failure = ProconsulError("rpc error: no route")
    world.now += 100
    assert await world.reads() is cached
    world.servers.tokens["t"] = TOKEN
    assert await world.reads("t") is fresh


async def test_async_cache_serves_the_old_entry_and_refreshes_in_the_background() -> None:
    world = World(down_policy="async-cache")
    assert await world.reads()
    world.servers.tokens.clear()
    world.now += 100
    assert world.resolver.known("s") is not None
    with pytest.raises(errors.AclNotFoundError):  # noqa: PT012
        while True:  # until the response is there; the test's deadline bounds it
            await world.resolver.resolve("s")
            await asyncio.sleep(0.001)


async def test_a_client_takes_acls_for_off_while_its_servers_say_so() -> None:
    world = World()
    world.servers.failure = remote_error(errors.AclDisabledError.MESSAGE)
    assert await world.resolver.resolve("s") is EVERYTHING
    world.servers.failure = None
    assert await world.resolver.resolve("nobody") is EVERYTHING
    world.now += 121
    with pytest.raises(errors.AclNotFoundError):
        await world.resolver.resolve("nobody")


async def test_a_token_that_lost_a_policy_meanwhile_is_looked_up_again() -> None:
    world = World()
    world.servers.tokens["s"] = TOKEN
    world.servers.next_token = ACLToken(secret_id="s")
    assert not await world.reads()
    assert world.servers.requests == [
        methods.ACL_TOKEN_READ,
        methods.ACL_POLICY_RESOLVE,
        methods.ACL_TOKEN_READ,
    ]


async def test_a_larger_request_does_not_share_the_response_to_a_smaller_one() -> None:
    """One policy is too old and asked for; while that takes its time the other grows old, too."""
    world = World()
    servers = world.servers
    servers.policies["q"] = ACLPolicy(id="q", name="q", rules='key "k" { policy = "deny" }')
    servers.tokens["t"] = ACLToken(accessor_id="b", secret_id="t", policies=[ACLLink("p")])
    assert await world.reads("t")
    world.now += 20
    servers.tokens["s"] = ACLToken(
        accessor_id="a", secret_id="s", policies=[ACLLink("p"), ACLLink("q")]
    )
    assert not await world.reads()
    world.now += 20
    servers.gives_policies.clear()
    calls = len(servers.requests)
    first = asyncio.ensure_future(world.reads())
    while len(servers.requests) == calls:  # noqa: ASYNC110
        await asyncio.sleep(0)
    world.now += 20
    second = asyncio.ensure_future(world.reads())
    for _ in range(5):
        await asyncio.sleep(0)
    servers.gives_policies.set()
    assert not any(await asyncio.gather(first, second))


async def test_unreachable_servers_are_reported_once_in_a_while(
    caplog: pytest.LogCaptureFixture,
) -> None:
    world = World()
    world.servers.failure = ProconsulError("EOF")
    for secret in "abcd":
        assert not await world.reads(secret)
    world.servers.failure = ProconsulError("another")
    assert not await world.reads("e")
    lines = [r.getMessage() for r in caplog.records if r.levelname == "ERROR"]
    assert [line.rpartition(": ")[2] for line in lines] == ["EOF", "another"]


def test_invented_tokens_push_no_real_one_out_of_memory() -> None:
    memory = RowCache[str]("token", 30.0, 10, lambda: 0.0)
    memory.put("real", "its row")
    for number in range(100):
        memory.put(f"invented-{number}", None)
    assert memory.get("real") == ("its row", 0.0)
    assert memory.get("invented-0") is None
    memory.put("real", None)  # it was deleted
    assert memory.get("real") == (None, 0.0)


async def test_a_change_on_the_servers_expires_cached_permissions_before_their_ttl() -> None:
    world = World(token_ttl_s=0.01)  # the resolver's clock stands still
    assert await world.reads()
    assert world.resolver.known("s") is not None
    del world.servers.policies["p"]
    watcher = asyncio.ensure_future(world.resolver.watch_remote_rows())
    await until(lambda: world.resolver.known("s") is None)
    watcher.cancel()
    assert not await world.reads()


@pytest.mark.virtual_time
@pytest.mark.parametrize(
    ("failure", "is_repeated"),
    [(errors.PermissionDeniedError(), False), (errors.NoServersError(), True)],
)
async def test_the_watch_for_changes_outlasts_an_outage_but_not_a_refusal(
    failure: Exception, *, is_repeated: bool
) -> None:
    world = World()
    world.servers.failure = failure
    assert not await world.reads()
    watcher = asyncio.ensure_future(world.resolver.watch_remote_rows())
    await asyncio.sleep(10)
    world.servers.requests.clear()
    await asyncio.sleep(10)
    watcher.cancel()
    assert bool(world.servers.requests) is is_repeated


async def test_a_cached_token_is_refused_once_it_has_expired() -> None:
    world = World()
    world.servers.tokens["s"] = replace(TOKEN, raw_expiration_time=raw_time(110 * 10**9))
    world.now = 109
    assert await world.reads()
    world.now = 111
    with pytest.raises(errors.AclNotFoundError):
        await world.reads()


async def test_a_token_whose_policies_are_always_refused_is_denied() -> None:
    world = World(default_policy="allow", down_policy="allow")
    world.servers.policy_failure = errors.PermissionDeniedError()
    with pytest.raises(errors.PermissionDeniedError):
        await world.reads()
    world.servers.policy_failure = None
    assert await world.reads()


async def test_a_token_that_is_found_deleted_while_fetching_policies_stays_refused() -> None:
    world = World(policy_ttl_s=1, down_policy="extend-cache")
    assert await world.reads()
    world.now += 2
    for failure in (errors.AclNotFoundError(), errors.NoServersError()):
        world.servers.failure = failure
        with pytest.raises(errors.AclNotFoundError):
            await world.reads()


@pytest.mark.virtual_time
async def test_a_query_ends_if_its_token_was_deleted_while_it_was_being_resolved() -> None:
    world = World()
    watches = world.resolver.watches
    checking = asyncio.create_task(watches.run())

    async def query() -> None:
        with watches.while_unchanged("s", await world.resolver.resolve("s")):
            await asyncio.Event().wait()

    world.servers.gives_policies.clear()
    waiting = asyncio.create_task(query())
    await asyncio.sleep(1)
    del world.servers.tokens["s"]
    world.resolver.forget("token", "s")
    await asyncio.sleep(1)
    world.servers.gives_policies.set()
    await asyncio.wait_for(waiting, 1)
    checking.cancel()


@pytest.mark.parametrize(("down_policy", "reads"), [("deny", False), ("extend-cache", True)])
@pytest.mark.parametrize("failing", ["failure", "policy_failure"])
async def test_only_the_down_policy_lets_expired_rows_count_in_an_outage(
    failing: str, down_policy: str, reads: bool
) -> None:
    world = World(down_policy=down_policy, policy_ttl_s=60 if failing == "failure" else 30)
    assert await world.reads()
    world.now += 31
    setattr(world.servers, failing, errors.NoServersError())
    assert [await world.reads() for _ in range(2)] == [reads, reads]
    assert world.resolver.is_valid_during_outage("s") == reads


async def test_a_fresh_token_is_valid_during_an_outage_under_any_down_policy() -> None:
    world = World(down_policy="deny")
    assert await world.reads()
    assert world.resolver.is_valid_during_outage("s")


async def test_cached_policies_do_not_count_in_an_outage_if_one_of_them_is_missing() -> None:
    """The missing policy might deny what the others allow."""
    world = World(down_policy="extend-cache")
    assert await world.reads()
    world.now += 31
    world.servers.tokens["s"] = replace(TOKEN, policies=[ACLLink("p"), ACLLink("new")])
    world.servers.policy_failure = errors.NoServersError()
    assert not await world.reads()


async def test_a_local_token_of_our_own_datacenter_is_valid() -> None:
    world = World()
    world.servers.tokens["s"] = replace(TOKEN, local=True)
    assert await world.reads()


@pytest.mark.parametrize("default_allow", [False, True])
async def test_another_datacenter_has_its_own_default_policy(default_allow: bool) -> None:
    there = await World().resolver.resolve_in("dc2", "s", default_allow=default_allow)
    assert there.service_read("web") == default_allow


@pytest.mark.parametrize("datacenter", ["dc1", "dc2"])
async def test_a_policy_counts_only_in_the_datacenters_that_it_names(datacenter: str) -> None:
    world = World()
    world.servers.policies["p"] = replace(POLICY, datacenters=[datacenter])
    there = await world.resolver.resolve_in("dc2", "s", default_allow=False)
    assert (await world.reads(), there.key_read("k")) == (datacenter == "dc1", datacenter == "dc2")


@pytest.mark.parametrize(("secret", "accessor"), [("", "anon"), ("s", "a")])
async def test_the_empty_secret_stands_for_the_anonymous_token(secret: str, accessor: str) -> None:
    resolver = World().resolver
    assert (await resolver.roles_of(secret))[0].accessor_id == accessor
    assert (await resolver.rows_of(secret))[0].accessor_id == accessor
    assert resolver.accessor(secret) == accessor


@pytest.mark.parametrize(
    ("noun", "row_id", "forgotten"),
    [("token", "s", ["s"]), ("token", "anonymous", ["s", ""]), ("policy", "p", ["s", ""])],
)
async def test_forgetting_a_row_drops_the_authorizers_that_may_depend_on_it(
    noun: str, row_id: str, forgotten: list[str]
) -> None:
    resolver = World().resolver
    for secret in ("s", ""):
        await resolver.resolve(secret)
    resolver.forget(noun, row_id)
    assert [secret for secret in ("s", "") if secret not in resolver._known] == forgotten


@pytest.mark.parametrize(
    ("index", "is_cached"), [(INDEX_WITHOUT_TOKENS, False), (INDEX_WITHOUT_TOKENS + 1, True)]
)
async def test_a_missing_token_is_remembered_only_if_the_servers_have_tokens(
    index: int, is_cached: bool
) -> None:
    world = World()
    world.servers.index_without = index
    with pytest.raises(errors.AclNotFoundError):
        await world.reads("unknown")
    assert (world.resolver._remote.tokens.get("unknown") is not None) == is_cached


async def test_a_token_is_valid_up_to_its_last_instant() -> None:
    world = World()
    world.servers.tokens["s"] = replace(TOKEN, raw_expiration_time=raw_time(int(world.now * 1e9)))
    assert await world.reads()


@pytest.mark.parametrize("down_policy", ["deny", "extend-cache", "async-cache"])
async def test_a_deleted_token_ends_with_its_ttl_unless_it_is_refreshed_in_the_background(
    down_policy: str,
) -> None:
    world = World(down_policy=down_policy)
    assert await world.reads()
    del world.servers.tokens["s"]
    world.now += 30
    (result,) = await asyncio.gather(world.reads(), return_exceptions=True)
    assert isinstance(result, errors.AclNotFoundError) == (down_policy != "async-cache")


async def test_a_known_token_is_not_looked_up_again_until_the_instant_of_its_ttl() -> None:
    world = World()
    assert await world.reads()
    world.now += 29
    with mock.patch.object(world.resolver, "resolve", side_effect=AssertionError):
        assert world.resolver.known("s")
    world.now += 1
    assert world.resolver.known("s") is None


@pytest.mark.parametrize("down_policy", ["deny", "allow", "extend-cache"])
async def test_a_token_that_is_not_cached_keeps_its_results_unless_the_down_policy_denies(
    down_policy: str,
) -> None:
    resolver = World(down_policy=down_policy).resolver
    assert resolver.is_valid_during_outage("s") == (down_policy != "deny")
    await resolver.resolve("s")


class WithoutTokens(NothingKnown):
    """The source of a primary that has no tokens."""

    def token(self, _secret: str) -> tuple[bool, ACLToken | None]:
        return True, None


async def test_after_a_promotion_our_own_state_outranks_a_cached_token() -> None:
    world = World()
    assert await world.reads()
    world.resolver.use(WithoutTokens(), "dc1")
    assert world.resolver.peek("s") == (True, None)


async def test_the_linked_rows_are_those_of_the_given_token_or_the_anonymous_one() -> None:
    linked_rows = World().resolver.linked_rows
    assert await linked_rows("") == await linked_rows("anonymous") != await linked_rows("s")


async def test_the_caches_of_a_resolver_never_exceed_their_limits(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(resolver_module, "ENTRIES_MAX", 2)
    monkeypatch.setattr(resolver_module, "POLICIES_MAX", 2)
    world = World()
    for name in "abcd":
        world.servers.tokens[name] = ACLToken(service_identities=[ACLServiceIdentity(name)])
        await world.resolver.resolve(name)
        assert len(world.resolver._known) <= 2
        assert len(world.resolver._authorizers) <= 2


async def test_short_rules_are_compiled_without_a_thread() -> None:
    longest = ACLPolicy(rules="#" * (resolver_module.SHORT_RULES_CHARS - 1))
    assert run_synchronously(World().resolver.authorizer_of([longest])) is not WOULD_WAIT


def test_a_full_cache_drops_only_its_oldest_row() -> None:
    cache = RowCache[str]("token", 30.0, 2, lambda: 0.0)
    for key in "abc":
        cache.put(key, "its row")
    assert [key for key in "abc" if cache.get(key)] == ["b", "c"]


@pytest.mark.virtual_time(deadline_s=10 * SWEEP_S)
@pytest.mark.parametrize(("unused_s", "is_kept"), [(UNUSED_S, True), (UNUSED_S + 1, False)])
async def test_an_expired_row_is_kept_for_outages_for_a_limited_time(
    unused_s: float, is_kept: bool
) -> None:
    now = 0.0
    cache = RowCache[str]("token", 30.0, 2, lambda: now)
    cache.put("a", "its row")
    now = 30.0 + unused_s
    await asyncio.sleep(SWEEP_S + 1)
    assert bool(cache.get("a")) == is_kept


async def test_a_token_whose_policies_and_roles_are_all_deleted_grants_nothing() -> None:
    world = World(down_policy="allow")
    world.servers.tokens["s"] = ACLToken(policies=[ACLLink("gone")], roles=[ACLLink("gone")])
    assert not await world.reads()


@pytest.mark.parametrize(
    ("down_policy", "after_s", "is_served"),
    [("extend-cache", 29, True), ("extend-cache", 30, False), ("deny", 0, False)],
)
async def test_for_one_ttl_after_a_failure_an_extended_cache_does_not_wait_for_the_servers(
    down_policy: str, after_s: int, is_served: bool
) -> None:
    world = World(down_policy=down_policy)
    assert await world.reads()
    world.now += 31
    world.servers.failure = errors.NoServersError()
    await world.reads("another")
    world.now += after_s
    assert (world.resolver.known("s") is not None) == is_served
    await world.reads()


async def test_a_server_does_not_believe_others_that_acls_are_off() -> None:
    world = World(may_be_disabled=False)
    world.servers.failure = remote_error(errors.AclDisabledError.MESSAGE)
    assert not await world.reads()
    assert world.resolver.enabled


async def test_a_role_may_have_only_identities() -> None:
    world = World()
    world.servers.roles["r"] = ACLRole(id="r", service_identities=[ACLServiceIdentity("web")])
    world.servers.tokens["s"] = ACLToken(roles=[ACLLink("r")])
    assert (await world.resolver.resolve("s")).service_write("web")


async def test_the_empty_secret_is_anonymous_in_another_datacenter_too() -> None:
    world = World()
    world.servers.tokens["anonymous"] = TOKEN
    assert (await world.resolver.resolve_in("dc2", "", default_allow=False)).key_read("k")
