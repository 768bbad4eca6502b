"""Builds the commands with which a site stores the primary's policies, roles and global tokens."""

import logging
from collections.abc import Sequence
from copy import replace
from typing import Any, NamedTuple

from msgspec import UNSET, structs

from proconsul.compat.capabilities import Capability
from proconsul.domain.acl import requests as r
from proconsul.domain.acl import types as t
from proconsul.domain.federation.sync import RowKind
from proconsul.domain.log.messages import MessageType
from proconsul.federation.sync.acl_rows import ACL_TABLES
from proconsul.server.context import ServerContext

log = logging.getLogger("proconsul.replication")


class AclCommands(NamedTuple):
    """The commands for one of the kinds in `ACL_TABLES`."""

    context: ServerContext
    kind: RowKind

    @property
    def stores_token_names(self) -> bool:
        """While it is False, copies lack their names, which must not hold up a revocation."""
        return self.context.raft_servers().has(Capability.TOKEN_NAMES)

    def superseded(self, rows: Sequence[Any]) -> list[str]:
        """Returns the accessors of our tokens that must be deleted before `rows` can be written.

        The primary may have reused an accessor. Also, a global token replaces a local one with its secret,
        as in Consul 1.16. Otherwise any machine could stop replication, because it chooses its own secrets.
        """
        if self.kind is not RowKind.TOKENS:
            return []
        stored = self.context.store.acl
        pairs = ((stored.token_by_accessor(row.accessor_id).value, row) for row in rows)
        reused = [old.accessor_id for old, new in pairs if old and old.secret_id != new.secret_id]
        holders = (stored.token_by_secret(row.secret_id).value for row in rows)
        return reused + [old.accessor_id for old in holders if old and old.local]

    def displaced(self, rows: Sequence[Any]) -> list[Any]:
        """Returns our rows whose names `rows` are about to take, with temporary names. Write them first.

        Names are unique, so neither of two rows that have exchanged their names could be written otherwise.
        """
        found = []
        for row in () if self.kind is RowKind.TOKENS else rows:
            holder = self.context.store.acl.by_name(ACL_TABLES[self.kind], row.name).value
            if holder is not None and holder.id != row.id:
                # No valid name has a dot, so no other row can have this one.
                found.append(replace(holder, name=f"{holder.id}.renamed").hashed())
        return found

    def deletion(self, ids: list[str]) -> tuple[MessageType, Any]:
        """Returns the command that deletes these rows."""
        if self.kind is RowKind.POLICIES:
            return MessageType.ACL_POLICY_DELETE, r.ACLPolicyBatchDeleteRequest(ids)
        if self.kind is RowKind.ROLES:
            return MessageType.ACL_ROLE_DELETE, r.ACLRoleBatchDeleteRequest(ids)
        return MessageType.ACL_TOKEN_DELETE, r.ACLTokenBatchDeleteRequest(ids)

    def upsert(self, rows: Sequence[Any]) -> tuple[MessageType, Any]:
        """Returns the command that writes these rows."""
        if self.kind is RowKind.POLICIES:
            return MessageType.ACL_POLICY_SET, r.ACLPolicyBatchSetRequest(list(rows))
        rows = _storable(self.context, rows)
        if self.kind is RowKind.ROLES:
            return MessageType.ACL_ROLE_SET, r.ACLRoleBatchSetRequest(
                rows, allow_missing_links=True
            )
        if any(row.name for row in rows) and not self.stores_token_names:
            log.warning(
                "Tokens are copied without their names, because a server here cannot store them. "
                "Replace it with proconsul"
            )
            rows = [replace(row, name=UNSET) for row in rows]
        command = r.ACLTokenBatchSetRequest(rows, allow_missing_links=True, from_replication=True)
        return MessageType.ACL_TOKEN_SET, command


def _storable[Owner: (t.ACLRole, t.ACLToken)](
    context: ServerContext, rows: Sequence[Owner]
) -> list[Owner]:
    """Drops the fields that a Consul in Raft lacks. Refusing them would hold up all other changes."""
    has_rules = any(getattr(row, "rules", "") for row in rows)
    if has_rules and not context.raft_servers().has(Capability.LEGACY_ACLS):
        log.warning(
            "The rules of legacy tokens have no effect beside today's Consul. Give them policies"
        )
        rows = [
            structs.replace(row, rules="", type="") if getattr(row, "rules", "") else row
            for row in rows
        ]
    has_templates = any(row.templated_policies for row in rows)
    if not has_templates or context.raft_servers().has(Capability.TEMPLATED_POLICIES):
        return list(rows)
    log.warning(
        "Templated policies of the primary have no effect here, because a server of Consul cannot store "
        "them. Replace it with proconsul"
    )
    return [replace(row, templated_policies=UNSET) for row in rows]
