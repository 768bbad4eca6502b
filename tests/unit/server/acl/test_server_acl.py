"""Tokens that a server knows by itself, and what makes it think again."""

import asyncio
from typing import Any

import pytest

from proconsul.acl.remote_rows import Environment
from proconsul.acl.resolver import TokenResolver
from proconsul.domain import errors
from proconsul.domain.acl import requests as r
from proconsul.domain.acl.rules import RulesError
from proconsul.domain.acl.types import ACLLink, ACLPolicy, ACLToken
from proconsul.domain.base import raw_bytes
from proconsul.domain.log.messages import MessageType, encode_command
from proconsul.rpc.table import Method
from proconsul.server.acl.source import StoreSource
from proconsul.settings.acl import AclSettings
from proconsul.state.fsm import Fsm
from proconsul.telemetry.metrics import Metrics
from proconsul.wire.gotime import encode_time

P1 = "5a000000-0000-0000-0000-000000000001"
NOW_NS = 1_700_000_000_000_000_000


class World:
    """A server's state and the resolver on it."""

    def __init__(self, *, is_primary: bool = True, replicates: bool = False) -> None:
        self.fsm = Fsm()
        self.index = 9
        self.now = 0.0
        settings = AclSettings(
            enabled=True, default_policy="deny", enable_token_replication=replicates
        )
        self.source = StoreSource(self.fsm.store, settings, self._unix_ns, is_primary=is_primary)
        self.resolver = TokenResolver(
            settings,
            self.source,
            Environment(
                "dc1" if is_primary else "dc2", "dc1", self._call,
                lambda _name, work: asyncio.get_running_loop().create_task(work),
                lambda: self.now, self._unix_ns, Metrics(lambda: self.now),
            ),
        )  # fmt: skip

    def _unix_ns(self) -> int:
        return NOW_NS + int(self.now * 1e9)

    @staticmethod
    async def _call(_method: Method, _request: Any) -> Any:
        raise errors.NoPathToDatacenterError

    def apply(self, type_: MessageType, request: Any) -> None:
        self.index += 1
        assert self.fsm.apply(self.index, encode_command(type_, request)) is None

    def policy(self, rules: str) -> None:
        request = r.ACLPolicyBatchSetRequest([ACLPolicy(id=P1, name="p", rules=rules)])
        self.apply(MessageType.ACL_POLICY_SET, request)

    def token(self, secret: str, **fields: Any) -> None:
        token = ACLToken(accessor_id=f"a-{secret}", secret_id=secret, **fields)
        self.apply(MessageType.ACL_TOKEN_SET, r.ACLTokenBatchSetRequest([token]))


def test_a_local_token_is_resolved_immediately_and_follows_every_change() -> None:
    world = World()
    world.policy('key_prefix "" { policy = "read" }')
    world.token("s", policies=[ACLLink(P1)])
    first = world.resolver.known("s")
    assert first is not None
    assert first.key_read("k")
    assert world.resolver.known("s") is first
    world.policy('key_prefix "" { policy = "write" }')
    second = world.resolver.known("s")
    assert second is not None
    assert second.key_write("k")
    world.apply(MessageType.ACL_TOKEN_DELETE, r.ACLTokenBatchDeleteRequest(["a-s"]))
    with pytest.raises(errors.AclNotFoundError):
        world.resolver.known("s")


def test_a_token_expires_when_its_time_is_over() -> None:
    world = World()
    world.token("s", raw_expiration_time=raw_bytes(encode_time(NOW_NS + 5_000_000_000)))
    assert world.resolver.known("s") is not None
    world.now = 6.0
    with pytest.raises(errors.AclNotFoundError):
        world.resolver.known("s")


def test_a_request_without_a_token_is_anonymous() -> None:
    world = World()
    with pytest.raises(errors.AclNotFoundError):
        world.resolver.known("")
    world.policy('service_prefix "" { policy = "read" }')
    world.token("anonymous", policies=[ACLLink(P1)])
    authorizer = world.resolver.known("")
    assert authorizer is not None
    assert authorizer.service_read("web")


def test_tokens_of_before_consul_1_4_carry_their_rules() -> None:
    world = World()
    world.token("m", type="management")
    world.token("c", type="client", rules='key "a" { policy = "write" }')
    management = world.resolver.known("m")
    client = world.resolver.known("c")
    assert management is not None
    assert client is not None
    assert management.acl_write()
    assert client.key_write("abc")  # they know prefixes only
    assert not client.key_read("b")


async def test_a_secondary_that_replicates_no_tokens_queries_the_primary() -> None:
    world = World(is_primary=False)
    world.token("s")
    assert world.resolver.known("s") is None
    replicating = World(is_primary=False, replicates=True)
    assert replicating.resolver.known("s") is None  # nothing has arrived yet
    replicating.token("s")
    assert replicating.resolver.known("s") is not None
    with pytest.raises(errors.AclNotFoundError):
        replicating.resolver.known("other")


def test_rules_that_cannot_be_read_are_an_error_of_their_policy() -> None:
    world = World()
    world.policy('acl = "nonsense"')
    world.token("s", policies=[ACLLink(P1)])
    with pytest.raises(RulesError, match='failed to parse "p": Invalid acl policy: "nonsense"'):
        world.resolver.known("s")


def test_the_empty_secret_is_not_the_token_of_servers_that_have_none() -> None:
    assert World().source.token("") == (True, None)


def test_the_source_withholds_an_expired_token() -> None:
    world = World()
    world.token("s", raw_expiration_time=raw_bytes(encode_time(NOW_NS - 1)))
    assert world.source.token("s") == (True, None)


def test_a_secondary_trusts_the_absence_of_a_policy_once_it_has_copied_any() -> None:
    world = World(is_primary=False)
    assert world.source.policy("missing") == (False, None)
    world.policy("")
    assert world.source.policy("missing") == (True, None)


@pytest.mark.parametrize(
    ("is_primary", "secrets", "is_needed"),
    [(True, ["anonymous"], True), (True, ["anonymous", "s"], False), (False, ["anonymous"], False)],
)
def test_only_a_primary_with_nothing_but_the_anonymous_token_needs_a_bootstrap(
    is_primary: bool, secrets: list[str], is_needed: bool
) -> None:
    world = World(is_primary=is_primary)
    for secret in secrets:
        world.token(secret)
    assert world.source.needs_bootstrap() == is_needed


def test_no_bootstrap_is_suggested_after_the_first_one_even_if_its_token_is_deleted() -> None:
    world = World()
    world.token("anonymous")
    world.apply(MessageType.ACL_BOOTSTRAP, r.ACLTokenBootstrapRequest(ACLToken("first", "s")))
    world.apply(MessageType.ACL_TOKEN_DELETE, r.ACLTokenBatchDeleteRequest(["first"]))
    assert not world.source.needs_bootstrap()


def test_the_first_token_affects_all_secrets_and_a_later_one_only_its_own() -> None:
    world = World(is_primary=False, replicates=True)
    affected: list[set[str] | None] = []
    for secret in ("first", "later"):
        world.source.on_change(affected.append)
        world.token(secret)
    assert affected == [None, {"later"}]
