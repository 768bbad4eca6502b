"""Encodes policies, roles and global tokens as rows, and decodes them again.

A branch's copy of a token or role also depends on the rows that it links to, because the copy omits links to
policies that are not valid in that branch. For example, if a policy is restricted to `dc1`, the copies of its
tokens in `shop7` lose their link. So a change of a policy's datacenters encodes all rows that link to it
again. A change of its rules encodes only the policy.

A revocation or a new branch encodes all ACLs again.
"""

from collections.abc import Callable, Iterator, Sequence
from copy import copy, replace
from typing import Any

from msgspec import Raw, structs

from proconsul.domain.acl import types as t
from proconsul.domain.acl.builtin import CURRENT_RULES
from proconsul.domain.base import bytes_of, decode, encode, is_nil
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_changes import may_revoke
from proconsul.domain.federation.sync import RowKind
from proconsul.domain.kv.sharing import SharedRow
from proconsul.federation.sync.branch_rows import WithSecret, branch_values
from proconsul.federation.sync.source import EncodedRow, mirror_changes
from proconsul.server.acl.branch_view import BranchAcls
from proconsul.server.context import ServerContext
from proconsul.state.acl_queries import AclQueries
from proconsul.state.keys import uuid_key
from proconsul.state.table import POLICIES, ROLES, TOKENS, Table
from proconsul.state.tables import Tables
from proconsul.state.watch import Watch, WatchRegistry

type AclRow = t.ACLPolicy | t.ACLRole | t.ACLToken

ACL_TABLES: dict[RowKind, Table[Any]] = {
    RowKind.POLICIES: POLICIES,
    RowKind.ROLES: ROLES,
    RowKind.TOKENS: TOKENS,
}


def id_of(row: AclRow) -> str:
    """Returns the part of a row's key after the prefix: its ID, or the accessor of a token."""
    return uuid_key(row.accessor_id if isinstance(row, t.ACLToken) else row.id)


def decode_acl(kind: RowKind, row: SharedRow) -> Any:
    """Returns the policy, role or token in a row. Raises `WireError`."""
    value = bytes_of(row.raw_value)
    if kind is not RowKind.TOKENS:
        return decode(value, ACL_TABLES[kind].type)
    wrapped = decode(value, WithSecret)
    return replace(decode(wrapped.token, t.ACLToken), secret_id=wrapped.secret)


def _encoded(row: AclRow | None) -> bytes | None:
    """Encodes a row without a token's secret, and without the fields that each datacenter sets itself."""
    if row is None:
        return None
    row = structs.replace(row, create_index=0, modify_index=0)
    if isinstance(row, t.ACLPolicy):
        return encode(replace(row, rules=CURRENT_RULES.get(row.id, row.rules)))
    if isinstance(row, t.ACLToken):
        row = row.hashed() if is_nil(row.raw_hash) else row
        row = replace(row, secret_id="", roles=_without_names(row.roles))
    if row.templated_policies:
        row = structs.replace(row, templated_policies=list(map(_with_nil, row.templated_policies)))
    return encode(replace(row, policies=_without_names(row.policies)))


def _with_nil(policy: t.ACLTemplatedPolicy) -> t.ACLTemplatedPolicy:
    """Encodes empty variables as nil. Sites compare rows by their bytes, so that form must not change."""
    if not policy.template_variables:
        structs.force_setattr(policy := copy(policy), "template_variables", None)
    return policy


def _without_names(links: list[t.ACLLink] | None) -> list[t.ACLLink] | None:
    return [t.ACLLink(link.id) for link in links or ()] or None


def _links(row: AclRow | None) -> list[tuple[RowKind, str]]:
    policies = getattr(row, "policies", None) or ()
    roles = getattr(row, "roles", None) or ()
    return [
        *((RowKind.POLICIES, uuid_key(link.id)) for link in policies),
        *((RowKind.ROLES, uuid_key(link.id)) for link in roles),
    ]


def _scope_fields(row: AclRow | None) -> object:
    """Returns the fields that decide in which branches a link to this row is valid."""
    if isinstance(row, t.ACLRole):
        return _links(row), row.service_identities, row.node_identities, row.templated_policies
    return [row.datacenters] if isinstance(row, t.ACLPolicy) else None


class AclReader:
    """The `UnitReader` for ACLs. With `serves_branches`, it also encodes the copies for branches."""

    def __init__(self, context: ServerContext, *, serves_branches: bool) -> None:
        self._context = context
        self._serves_branches = serves_branches
        self._ledger = context.membership.ledger
        tables = Tables()
        self._mirrors = {
            kind: tables.rows.setdefault(table.record, {}) for kind, table in ACL_TABLES.items()
        }
        self._mirrored = AclQueries(lambda: tables, WatchRegistry())
        """Queries over the rows as they were at the last `collect`, which later writes do not affect."""
        self._pending: dict[tuple[RowKind, str], AclRow | None] = {}
        """By kind and ID: the rows that are not encoded yet. None stands for a deleted row."""
        self._linking: dict[tuple[RowKind, str], dict[tuple[RowKind, str], AclRow]] = {}
        """By the kind and the ID of a policy or role: the rows that link to it."""

    def version(self) -> tuple[int, Watch]:
        acl = self._context.store.acl
        return max(acl.last_change(), 1), acl.changes()

    def collect(self, changed: Callable[[str], set[str] | None]) -> None:
        context = self._context
        for kind, table in ACL_TABLES.items():
            rows = table.rows(context.store.tables)
            changes = mirror_changes(self._mirrors[kind], rows, changed(table.index))
            # A new token may have the accessor of a deleted one, so all old rows go first.
            for old, _ in changes:
                self._note_removed(kind, old)
            for old, new in changes:
                self._note_added(kind, new)
                if _scope_fields(old) != _scope_fields(new) and (row := new or old):
                    self._note_linking(kind, id_of(row))
        record = self._ledger.record
        self._ledger = context.membership.ledger
        if self._changes_views(record, self._ledger.record):
            for kind, mirror in self._mirrors.items():
                for row in mirror.values():
                    self._note_added(kind, row)

    def _changes_views(self, before: Membership, after: Membership) -> bool:
        if before is after or not after.roles.confined:
            return False
        here = self._context.datacenter
        return before.roles.branches != after.roles.branches or may_revoke(before, after, here)

    def _note_removed(self, kind: RowKind, row: AclRow | None) -> None:
        if row is None or not _is_replicated(row):
            return
        key = kind, id_of(row)
        self._pending[key] = None
        for link in set(_links(row)) & self._linking.keys():
            self._linking[link].pop(key, None)
            if not self._linking[link]:
                del self._linking[link]

    def _note_added(self, kind: RowKind, row: AclRow | None) -> None:
        if row is None or not _is_replicated(row):
            return
        key = kind, id_of(row)
        self._pending[key] = row
        for link in _links(row) if self._serves_branches else ():
            self._linking.setdefault(link, {})[key] = row

    def _note_linking(self, kind: RowKind, row_id: str) -> None:
        for key, row in self._linking.get((kind, row_id), {}).items():
            self._pending[key] = row
            self._note_linking(*key)

    def encode(self) -> Iterator[Sequence[EncodedRow]]:
        while self._pending:
            (kind, row_id), row = self._pending.popitem()
            if kind is RowKind.TOKENS:
                yield self._token_rows(row_id, row)
            else:
                yield [self._named_row(kind, row_id, row)]

    def _view(self, branch: str) -> BranchAcls:
        return BranchAcls(self._mirrored, self._ledger, branch)

    def _branches(self) -> frozenset[str]:
        return frozenset(self._ledger.record.roles.branches if self._serves_branches else ())

    def _named_row(self, kind: RowKind, row_id: str, row: Any) -> EncodedRow:
        encoded = EncodedRow(kind, kind.prefix + row_id, _encoded(row))
        if row is None or not (branches := self._branches()):
            return encoded
        is_policy = kind is RowKind.POLICIES
        copy_of = BranchAcls.policy if is_policy else BranchAcls.role
        named = (row.datacenters or ()) if is_policy else self._view("").scopes(row)
        copies = branch_values(
            lambda branch: _encoded(copy_of(self._view(branch), row)), branches.intersection(named)
        )
        return encoded._replace(for_branches=copies)

    def _token_rows(self, accessor: str, token: Any) -> list[EncodedRow]:
        whole = EncodedRow(RowKind.TOKENS, RowKind.TOKENS.prefix + accessor)
        live = EncodedRow(RowKind.LIVE_TOKENS, RowKind.LIVE_TOKENS.prefix + accessor)
        # A newly confined datacenter is about to turn the tokens of its machines into local ones.
        if token is None or self._ledger.is_issued_here(token):
            return [whole, live]
        # As in lists, the primary omits a token that has expired by its clock. If it doubts that clock, its
        # reaper rewrites the token instead of deleting it, and does so again once the token is valid.
        if self._serves_branches and token.is_expired(self._context.unix_ns()):
            return [whole, live]
        created = live_value(token)
        value = encode(WithSecret(token.secret_id, Raw(_encoded(token) or b"")))
        whole = whole._replace(value=value)
        live = live._replace(value=created)
        if branches := self._branches():
            named = branches & self._view("").scopes(token)
            copies = branch_values(
                lambda branch: _encoded(self._view(branch).token(token)), named, token.secret_id
            )
            whole = whole._replace(for_branches=copies)
            if copies:
                exists = branch_values(lambda branch: copies.of(branch) and created, named)
                live = live._replace(for_branches=exists)
        return [whole, live]


def live_value(token: t.ACLToken) -> bytes:
    """Returns the value of a token's row in `LIVE_TOKENS`, which is its creation time.

    That distinguishes a deleted token from a new one with the same accessor.
    """
    return bytes(token.raw_create_time)


def _is_replicated(row: AclRow) -> bool:
    """Tokens from before Consul 1.4 are copied once the primary has given them an accessor."""
    return not isinstance(row, t.ACLToken) or (bool(row.accessor_id) and not row.local)
