"""Repeats in the new primary the deletions that a former primary has recorded, when that one returns.

Other changes are not merged, because two safe changes can together grant access. The former primary
sends its deletions before it copies anything, and the first matching row decides:

    the row in the new primary                                      result
    was created or changed after the promotion                      it stays
    is the last management token                                    it stays
    is the replication token of a server that responds              it stays
    is a source with conditions, and a broader rule would apply     it stays
    is a member of a group for which an intention restricts calls   it stays
    is the last member of a group                                   it stays
    is any other token, allowing source, member, device or port     it is deleted

A row that stays differs from the former primary's state, so `conflicts` saves it for the operator.
"""

import logging
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from copy import replace
from itertools import groupby

from proconsul.domain.acl import types as t
from proconsul.domain.acl.identities import linked_policies
from proconsul.domain.acl.requests import ACLTokenDeleteRequest
from proconsul.domain.base import encode
from proconsul.domain.errors import PermissionDeniedError, UnknownMethodError
from proconsul.domain.federation import deletions as d
from proconsul.domain.federation.roles import Promotion
from proconsul.domain.federation.token_ledger import token_hash
from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.domain.mesh.intentions.entries import intention_of
from proconsul.domain.mesh.intentions.types import ALLOW, WILDCARD, Intention
from proconsul.mesh.config_entries.destinations import (
    delete_row,
    exclusively,
    replace_policy,
    whole_policy,
)
from proconsul.mesh.config_entries.intentions import commit_entry
from proconsul.rpc import methods
from proconsul.rpc.table import Call
from proconsul.runtime.scheduler import run_steps
from proconsul.server.acl.batches import batches
from proconsul.server.context import ServerContext
from proconsul.server.reads import RequestError
from proconsul.server.writes.access_journal import is_covered, pages
from proconsul.state.store import Store
from proconsul.state.table import ROLES
from proconsul.util.gocase import go_lower

log = logging.getLogger("proconsul.federation")


async def send(context: ServerContext, token: str, followed: Promotion) -> None:
    """Sends the deletions of this datacenter's terms since the last promotion that it has `followed`.

    Raises `ProconsulError` or `TimeoutError`. A primary that does not accept them leaves them as conflicts.
    """
    store = context.store
    roles = context.membership.roles
    # A datacenter may also have followed its own promotion, if it was copying at that moment.
    first_epoch = followed.epoch + (followed.primary not in ("", context.datacenter))
    deletions = [
        change
        for page in pages(store)
        for change in d.with_single_ports(page.changes)
        if change.is_deletion
        and change.epoch >= first_epoch
        and not d.is_handed_over(roles, context.datacenter, change.epoch)
        and change.generation == context.recovered_ms
        and not _exists(context, change.key)
    ]
    with suppress(UnknownMethodError, PermissionDeniedError):
        for batch in batches(deletions, lambda change: len(encode(change))):
            request = d.DeletionsRequest(token=token, deletions=tuple(batch))
            await context.call(methods.FEDERATION_REPEAT_DELETIONS, request)


async def note_index(context: ServerContext, epoch: int, index: int) -> None:
    """Stores our Raft index at a forced promotion, unless an earlier attempt has. Raises Raft's errors."""

    def added(rows: list[d.PromotionIndex] | None) -> list[d.PromotionIndex]:
        by_epoch = {epoch: index} | {row.epoch: row.index for row in rows or ()}
        return [d.PromotionIndex(*pair) for pair in sorted(by_epoch.items())[-d.PROMOTIONS_MAX :]]

    await context.update_record(d.PROMOTION_INDEXES, added)


def _end_of(store: Store, epoch: int) -> d.PromotionIndex | None:
    """Returns the forced promotion that ended another primary's epoch. Competing ones share an epoch."""
    rows = [
        row for row in store.metadata.get(d.PROMOTION_INDEXES).value or () if row.epoch >= epoch
    ]
    return next((row for row in rows if row.epoch > epoch), rows[0] if rows else None)


def _exists(context: ServerContext, key: d.AccessKey) -> bool:
    if key.device:
        entry = context.store.config_entries.devices(key.datacenter)
        return d.without_ports(entry, {key}) != entry
    if key.is_member:
        return is_covered(context.store, key, is_branch=context.membership.roles.is_branch)
    return _find(context.store, key) is not None


def _find(store: Store, key: d.AccessKey) -> t.ACLToken | Intention | None:
    """Returns the global token or the allowing source with this key."""
    if key.accessor_id:
        token = store.acl.token_by_accessor(key.accessor_id).value
        return None if token is None or token.local else token
    sources = store.intentions.to(key.destination).all
    return next(
        (row for row in sources if d.AccessKey.of(row) == key and d.has_allow_action(row)), None
    )


class _Changes:
    """Tells which of the primary's rows are as they were at a forced promotion."""

    def __init__(self, context: ServerContext) -> None:
        self._store = context.store
        journal = pages(context.store)
        changes = [change for page in journal for change in d.with_single_ports(page.changes)]
        latest = context.membership.roles.latest
        is_whole = not journal or not journal[0].number or changes[0].epoch < latest.epoch
        self._journalled_epoch = latest.epoch if latest.forced and is_whole else None
        self._written = {change.key for change in changes if change.epoch == latest.epoch}

    def unchanged(self, deletion: d.AccessChange) -> t.ACLToken | Intention | None:
        """Returns the row that a former primary has deleted, unless it is gone or has changed since."""
        row = _find(self._store, deletion.key)
        promotion = _end_of(self._store, deletion.epoch)
        if row is None or promotion is None or 0 < deletion.created_ns < d.created_ns(row):
            return None
        if deletion.key.destination and promotion.epoch == self._journalled_epoch:
            return None if deletion.key in self._written else row
        return row if row.modify_index <= promotion.index else None

    def has_same_port(self, deletion: d.AccessChange) -> bool:
        """Returns False if a device's removed port may have been declared again since the promotion."""
        key = deletion.key
        promotion = _end_of(self._store, deletion.epoch)
        if promotion is None:
            return False
        if promotion.epoch == self._journalled_epoch:
            return key not in self._written
        return self._store.config_entries.devices(key.datacenter).modify_index <= promotion.index


class Deletions:
    """The primary's endpoints for a datacenter that returns after a forced promotion.

    `replication_tokens(token)` asks all servers, and returns the hashes of their replication tokens.
    """

    def __init__(
        self, context: ServerContext, replication_tokens: Callable[[str], Awaitable[set[str]]]
    ) -> None:
        self._context = context
        self._replication_tokens = replication_tokens

    async def repeat(self, request: d.DeletionsRequest, call: Call) -> bool:
        """`Federation.RepeatDeletions`. It is idempotent."""
        call.authorizer.require("acl:write")
        context = self._context
        await context.consistent_read()
        changes = _Changes(context)
        sources = (row for row in request.deletions if row.key.destination)
        by_destination = sorted(filter(changes.unchanged, sources), key=_destination)
        for destination, deletions in groupby(by_destination, _destination):
            async with context.shared_writes.admit(), exclusively(context, destination):
                if not context.config.identity.is_primary:
                    raise RequestError("the primary has changed: try again")
                await self._delete_sources(deletions)
        members = [row for row in request.deletions if row.key.is_member]
        for name in sorted({row.key.destination_group or "" for row in members}):
            async with context.shared_writes.admit(), context.exclusively(c.DATACENTER_GROUP):
                if not context.config.identity.is_primary:
                    raise RequestError("the primary has changed: try again")
                await self._remove_members(name, members)
        devices = [row for row in request.deletions if row.key.device]
        for site in sorted({row.key.datacenter for row in devices}):
            async with context.shared_writes.admit():
                if not context.config.identity.is_primary:
                    raise RequestError("the primary has changed: try again")
                await self._remove_devices(site, devices)
        tokens = [
            row for row in request.deletions if row.key.accessor_id and changes.unchanged(row)
        ]
        if tokens:
            in_use = {token_hash(request.token), *await self._replication_tokens(request.token)}
            for deletion in tokens:
                if isinstance(row := changes.unchanged(deletion), t.ACLToken):
                    await self._delete_token(row, in_use, request.token)
        return True

    async def _remove_members(self, name: str, deletions: Iterable[d.AccessChange]) -> None:
        """Removes members from one group. The caller holds the lock of groups."""
        store = self._context.store
        if (group := store.config_entries.group(name)) is None:
            return
        present = d.members_of(group)
        gone = {
            row.key.destination_datacenter or ""
            for row in deletions
            if row.key in present
            and (promotion := _end_of(store, row.epoch))
            and group.modify_index <= promotion.index
        }
        sources = (row for entry in store.tables.intention_entries() for row in entry.sources or ())
        restricts = any(row.destination_group == name and row.action != ALLOW for row in sources)
        group = replace(group, datacenters=list(set(group.named_datacenters()) - gone)).normalize()
        if gone and not restricts and not any(group.problems()):
            await commit_entry(
                self._context, ConfigEntryRequest(c.UPSERT, self._context.datacenter, group)
            )
            log.info(
                "repeated a former primary's removal from the group %s: %s", name, sorted(gone)
            )

    async def _remove_devices(self, site: str, deletions: Iterable[d.AccessChange]) -> None:
        """Removes devices and ports from one entry. Raises `RequestError` if that changes meanwhile."""
        context = self._context
        entry = context.store.config_entries.devices(site)
        gone = {row.key for row in filter(_Changes(context).has_same_port, deletions)}
        if (reduced := d.without_ports(entry, gone)) == entry:
            return
        request = ConfigEntryRequest(c.UPSERT_CAS, context.datacenter, reduced)
        if await commit_entry(context, request) is False:
            raise RequestError(f"the devices of {site} have just changed: try again")
        log.info("repeated a former primary's removal of devices or ports: datacenter=%s", site)

    async def _delete_token(self, token: t.ACLToken, in_use: set[str], secret: str) -> None:
        if token_hash(token.secret_id) in in_use or await self._is_last_manager(token):
            log.warning(
                "a former primary has deleted a token that is still needed: accessor=%s",
                token.accessor_id,
            )
            return
        request = ACLTokenDeleteRequest(
            datacenter=self._context.datacenter, token=secret, token_id=token.accessor_id
        )
        await self._context.call(methods.ACL_TOKEN_DELETE, request)
        log.info("repeated a former primary's deletion of the token %s", token.accessor_id)

    async def _is_last_manager(self, token: t.ACLToken) -> bool:
        """Tokens that expire are no substitute, since they would only postpone the lockout."""
        acl = self._context.store.acl
        roles = (await run_steps(acl.all(ROLES), internal=True)).value
        by_id = {role.id: role for role in roles}

        def manages(row: t.ACLToken) -> bool:
            linked = [by_id[link.id] for link in row.roles or () if link.id in by_id]
            return t.POLICY_MANAGEMENT_ID in linked_policies(row, linked)

        if not manages(token):
            return False
        tokens = (await run_steps(acl.tokens(local=False, global_=True), internal=True)).value
        others = (row for row in tokens if row.accessor_id != token.accessor_id)
        return not any(row.expires_ns is None and manages(row) for row in others)

    async def _delete_sources(self, deletions: Iterable[d.AccessChange]) -> None:
        """Deletes sources of one destination. The caller holds its lock."""
        context = self._context
        found = map(_Changes(context).unchanged, deletions)
        rows = [row for row in found if isinstance(row, Intention) and not self._narrows(row)]
        by_key = {d.AccessKey.of(row): row for row in rows}
        if not rows:
            return
        name = rows[0].destination_name
        if context.store.intentions.entry(name) is None:
            for row in by_key.values():
                await delete_row(context, row)
        else:
            entry = whole_policy(context, name)
            entry = entry.with_sources(
                source
                for source in entry.sources or ()
                if d.AccessKey.of(intention_of(entry, source)) not in by_key
            )
            op = c.UPSERT if entry.sources else c.DELETE
            try:
                await replace_policy(context, ConfigEntryRequest(op, context.datacenter, entry))
            except RequestError as error:
                log.warning("cannot repeat a former primary's deletion: error=%s", error)
                return
        for row in by_key.values():
            log.info("repeated a former primary's deletion of the intention %r", row.summary)

    def _narrows(self, source: Intention) -> bool:
        """Returns True if a source's conditions may deny a request that would pass without the source."""
        if source.allows_everything:
            return False
        key = d.AccessKey.of(source)
        intentions = self._context.store.intentions
        others = (*intentions.to(key.destination).all, *intentions.to(WILDCARD).all)
        return self._context.config.acl.allows_calls_by_default or any(
            go_lower(row.source_name) in (key.source, WILDCARD) or key.source == WILDCARD
            for row in others
            if d.has_allow_action(row) and d.AccessKey.of(row) != key
        )

    async def inherited_keys(self, request: d.InheritedKeysRequest, call: Call) -> list[str]:
        """`Federation.InheritedKeys`. Like `KVS.SharedChanges`, it needs `acl:write`."""
        call.authorizer.require("acl:write")
        await self._context.consistent_read()
        store = self._context.store
        promotion = _end_of(store, request.epoch)
        rows = filter(None, map(store.tables.kvs.get, request.keys))
        return [row.key for row in rows if not promotion or row.create_index <= promotion.index]


def _destination(change: d.AccessChange) -> str:
    return change.key.destination
