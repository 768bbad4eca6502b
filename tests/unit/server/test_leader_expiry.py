"""A leader deletes what has expired, but not because its clock has jumped. The tests run its routines."""

import asyncio
import time
from collections.abc import AsyncIterator, Coroutine
from contextlib import asynccontextmanager
from typing import Any

import pytest

from proconsul.domain.acl import requests as r
from proconsul.domain.acl.types import ACLToken
from proconsul.domain.base import raw_time
from proconsul.domain.enrolment.invitations import Invitation
from proconsul.domain.errors import AclNotFoundError
from proconsul.domain.log.messages import MessageType
from proconsul.enrolment import invitations
from proconsul.server.acl.reaper import ROUND_S, ROUNDS_PER_REVIEW, TokenReaper, reap_forever
from tests.support.acl_in_memory import AclInMemory
from tests.support.authority_support import Datacenter, made_primary
from tests.support.endpoint_support import ServerInMemory

HOUR_S = 3600
DAY_S = 24 * HOUR_S
ID = "11111111-1111-1111-1111-111111111111"

pytestmark = pytest.mark.virtual_time(deadline_s=100 * DAY_S)


class Wall:
    """Follows the loop's clock, and is wrong by `error_s`."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._offset_s = time.time() - self._loop.time()
        self.error_s = 0.0

    def __call__(self) -> int:
        return int((self._loop.time() + self._offset_s + self.error_s) * 1e9)


@asynccontextmanager
async def leading(routine: Coroutine[Any, Any, None]) -> AsyncIterator[None]:
    async with asyncio.TaskGroup() as group:
        task = group.create_task(routine)
        await asyncio.sleep(0.5)
        yield
        task.cancel()


async def rotated(wall: Wall) -> Datacenter:
    primary = await made_primary()
    vars(primary)["unix_ns"] = wall
    await primary.rotate()
    return primary


@pytest.mark.parametrize("days", [(30, 30), (30, 0), (-30, 0), (-20_000, 0)])
async def test_no_jump_shortens_the_grace_period_of_a_root(days: tuple[int, int]) -> None:
    wall = Wall()
    primary = await rotated(wall)
    async with leading(primary.ca.prune_forever()):
        for error in days:
            wall.error_s = error * DAY_S
            await asyncio.sleep(2.9 * DAY_S)
        assert len(primary.root_ids) == 2
        assert primary.ca.active_root().intermediate_certs
        await asyncio.sleep(0.3 * DAY_S)
        assert len(primary.root_ids) == 1
        await asyncio.sleep(4 * DAY_S)
        assert not primary.ca.active_root().intermediate_certs


async def test_a_new_leader_believes_a_long_absence_after_three_hours() -> None:
    wall = Wall()
    primary = await rotated(wall)
    wall.error_s = 30 * DAY_S
    async with leading(primary.ca.prune_forever()):
        await asyncio.sleep(2.5 * HOUR_S)
        assert len(primary.root_ids) == 2
        await asyncio.sleep(HOUR_S)
        assert len(primary.root_ids) == 1


async def test_a_root_that_was_replaced_before_the_clock_was_set_has_its_grace_period() -> None:
    wall = Wall()
    wall.error_s = -20_000 * DAY_S
    primary = await rotated(wall)
    async with leading(primary.ca.prune_forever()):
        wall.error_s = 0
        await asyncio.sleep(5.9 * DAY_S)
        assert len(primary.root_ids) == 2
        await asyncio.sleep(0.2 * DAY_S)
        assert len(primary.root_ids) == 1


async def with_token(wall: Wall, method: str = "", lifetime_s: int = 60) -> AclInMemory:
    acl = AclInMemory(unix_ns=wall)
    token = ACLToken(
        accessor_id=ID,
        secret_id="secret",
        auth_method=method,
        raw_create_time=raw_time(wall()),
        raw_expiration_time=raw_time(wall() + lifetime_s * 10**9),
    )
    command = r.ACLTokenBatchSetRequest([token], from_replication=True)
    await acl.server.apply(MessageType.ACL_TOKEN_SET, command)
    return acl


def has_token(acl: AclInMemory) -> bool:
    return acl.system.rows.token_by_secret("secret").value is not None


async def test_a_jump_refuses_a_cached_token_but_only_time_deletes_it() -> None:
    wall = Wall()
    acl = await with_token(wall)
    assert acl.system.resolver.known("secret")
    async with leading(reap_forever(acl.system)):
        wall.error_s = DAY_S
        await asyncio.sleep(1)
        with pytest.raises(AclNotFoundError):
            acl.system.resolver.known("secret")
        index = acl.system.rows.last_change()
        await asyncio.sleep(50)
        assert acl.system.rows.last_change() == index
        wall.error_s = 0
        await asyncio.sleep(1)
        assert acl.system.rows.last_change() > index, "replicas have to fetch it again"
        assert acl.system.resolver.known("secret")
        await asyncio.sleep(10)
        assert not has_token(acl)


async def test_a_token_that_expired_without_a_leader_is_deleted_after_its_lifetime() -> None:
    wall = Wall()
    acl = await with_token(wall)
    await asyncio.sleep(DAY_S)
    async with leading(reap_forever(acl.system)):
        await asyncio.sleep(59)
        assert has_token(acl)
        await asyncio.sleep(3)
        assert not has_token(acl)


async def test_keeping_a_token_does_not_undo_its_deletion() -> None:
    wall = Wall()
    acl = await with_token(wall)
    apply = acl.server.apply

    async def delete_first(*command: Any) -> None:
        await apply(MessageType.ACL_TOKEN_DELETE, r.ACLTokenBatchDeleteRequest([ID]))
        await apply(*command)

    acl.server.apply = delete_first
    wall.error_s = DAY_S
    await TokenReaper(acl.system).reap(reviews_kept=True)
    assert not has_token(acl)


async def test_an_expired_token_that_cannot_be_rewritten_is_deleted() -> None:
    wall = Wall()
    acl = await with_token(wall, method="of-the-former-primary")
    wall.error_s = DAY_S
    await TokenReaper(acl.system).reap(reviews_kept=True)
    assert not has_token(acl)


async def test_only_time_deletes_an_invitation() -> None:
    wall = Wall()
    context = ServerInMemory()
    context.unix_ns = wall
    invitation = Invitation("hash", "dc2", (), 1, 0, wall() + HOUR_S * 10**9, (), 0)
    await context.put_record(invitations.INVITATIONS, invitation, invitation.id)
    before = context.index
    async with leading(invitations.reap_forever(context)):
        wall.error_s = 365 * DAY_S
        await asyncio.sleep(DAY_S)
        assert context.index == before
        await asyncio.sleep(2 * HOUR_S)
        assert not context.store.metadata.all(invitations.INVITATIONS).value


async def test_a_token_is_deleted_in_the_first_round_after_its_expiry() -> None:
    acl = await with_token(Wall())
    reaper = TokenReaper(acl.system)
    await asyncio.sleep(61)
    await reaper.reap(reviews_kept=False)
    assert not has_token(acl)


async def test_a_token_that_was_kept_waits_for_the_next_review() -> None:
    """A new leader keeps it for its lifetime, which ends just after the third review."""
    review_s = ROUNDS_PER_REVIEW * ROUND_S
    acl = await with_token(Wall(), lifetime_s=int(2 * review_s) + 5)
    await asyncio.sleep(1000)
    async with leading(reap_forever(acl.system)):
        await asyncio.sleep(3 * review_s - 5)
        assert has_token(acl)
        await asyncio.sleep(10)
        assert not has_token(acl)
