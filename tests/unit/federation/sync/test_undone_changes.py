"""The primary may return to an earlier state. Equal digests then must not hide what happened in between."""

import asyncio

import pytest

from proconsul.domain.federation.sync import RowKind
from proconsul.federation.sync import publisher
from proconsul.federation.sync.publisher import SiteProgress
from proconsul.rpc import methods
from proconsul.state.table import POLICIES
from tests.support.previous_build import TOO_OLD
from tests.support.replication_support import RULES, Pair, federated
from tests.unit.federation.sync.test_whole_replication import (
    LARGE_RULES,
    disconnected,
    has_token,
    write_policy,
    write_token,
)

pytestmark = pytest.mark.virtual_time


@pytest.fixture(autouse=True)
def small_responses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(publisher, "RESPONSE_BYTES", 1000)


async def progress(pair: Pair, kind: RowKind) -> SiteProgress:
    changes = pair.primary.publisher
    return await changes.progress("dc2", await changes.mark(kind))


async def test_a_deletion_has_not_arrived_in_a_site_that_could_not_report_the_token() -> None:
    async with federated() as pair:
        await asyncio.sleep(2)
        pair.on_commit = lambda dc: pair.cut() if dc is pair.secondary else None
        token = await write_token(pair.primary)
        await asyncio.sleep(2)
        await pair.primary.rpc(methods.ACL_TOKEN_DELETE, token_id=token.accessor_id)
        assert has_token(pair.secondary, token)
        assert await progress(pair, RowKind.TOKENS) is SiteProgress.BEHIND


async def test_a_deletion_has_not_arrived_in_a_site_that_got_the_token_in_a_list() -> None:
    async with federated() as pair:
        await asyncio.sleep(2)
        pair.primary_release = TOO_OLD
        await asyncio.sleep(5)
        token = await write_token(pair.primary)
        await pair.converged()
        pair.cut()
        await pair.primary.rpc(methods.ACL_TOKEN_DELETE, token_id=token.accessor_id)
        assert has_token(pair.secondary, token)
        assert await progress(pair, RowKind.TOKENS) is SiteProgress.BEHIND


async def test_a_deletion_has_not_arrived_in_a_site_that_is_still_receiving_the_rows() -> None:
    async with federated() as pair:
        primary = pair.primary
        await asyncio.sleep(2)
        before = primary.backup()
        async with disconnected(pair):
            for number in range(40):
                await write_policy(primary, f"p{number}", rules=LARGE_RULES)
        has_begun = asyncio.Event()
        pair.on_response = lambda _, body: has_begun.set() if b"acl-policies/" in body else None
        await has_begun.wait()
        primary.restore(before)
        assert not pair.secondary.store.acl.stored_by_name(POLICIES, "p0")
        while not pair.secondary.store.acl.stored_by_name(POLICIES, "p0"):
            assert await progress(pair, RowKind.POLICIES) is SiteProgress.BEHIND
            await asyncio.sleep(0.01)
        await pair.converged()
        await asyncio.sleep(1)
        assert await progress(pair, RowKind.POLICIES) is SiteProgress.ARRIVED


async def test_a_site_that_was_refused_has_no_position() -> None:
    async with federated() as pair:
        await asyncio.sleep(2)
        pair.token, _ = await pair.primary.new_token(RULES + 'service "db" { policy = "deny" }')
        await asyncio.sleep(5)
        assert await progress(pair, RowKind.ENTRIES) is SiteProgress.UNREPORTED


async def test_a_token_that_was_left_out_of_a_state_arrives_if_a_restore_brings_it_back() -> None:
    async with federated() as pair:
        primary = pair.primary
        async with disconnected(pair):
            for number in range(30):
                await write_policy(primary, f"p{number}", rules=LARGE_RULES)
            token = await write_token(primary)
        backup = primary.backup()
        await asyncio.sleep(1)
        await primary.rpc(methods.ACL_TOKEN_DELETE, token_id=token.accessor_id)
        pair.on_commit = lambda dc: primary.restore(backup) if dc is pair.secondary else None
        await pair.converged(within_s=20)
        assert has_token(pair.secondary, token)
