"""Decides how a site stores the primary's policies, roles and tokens.

A site commits only complete states, but a large state can take minutes on a slow link. A revocation must not
wait for that. So while a state takes several responses, each of them also says which tokens exist in the
primary at that moment (`RowKind.LIVE_TOKENS`). The site deletes its other tokens before it continues.

The invariant is that the site has a state that the primary had, minus tokens that the primary has deleted
since. No other change overtakes. For example:

    the primary                       the site
    writes 2,000 policies (state 1)   begins to receive state 1, which contains the token T
    deletes T (state 2)               sees in the next response that T is gone, and deletes it
                                      commits state 1 without T, so that T does not come back
                                      receives and commits state 2
"""

import logging
from typing import Any

from proconsul.domain.acl import types as t
from proconsul.domain.acl.builtin import CURRENT_RULES
from proconsul.domain.base import bytes_of, encode
from proconsul.domain.federation.sync import RowKind
from proconsul.federation.sync.acl_commands import AclCommands
from proconsul.federation.sync.acl_rows import ACL_TABLES, decode_acl, id_of, live_value
from proconsul.federation.sync.plan import Plan, PlannedCommand, TreeDifference
from proconsul.server.acl.batches import BATCH_DELETES_MAX, batches
from proconsul.server.acl.machine_tokens import return_lost
from proconsul.server.context import ServerContext
from proconsul.util.steps import Steps, batched

_BUILT_IN = frozenset({t.TOKEN_ANONYMOUS_ID, *CURRENT_RULES})
"""The state refuses to delete these rows."""


class AclPlanner:
    """The `UnitPlanner` for ACLs."""

    def __init__(self, context: ServerContext) -> None:
        self._context = context
        self._commands = {kind: AclCommands(context, kind) for kind in ACL_TABLES}
        self._returned: set[str] = set()
        """The tokens that the primary has just taken back. If it still lacks one, it is deleted here."""

    async def prepare(self, difference: TreeDifference, token: str) -> bool:
        """Offers the primary the tokens of machines that it has lost (docs/design/certificates.md).

        Returns False if it has taken any back, because the received state is then out of date.
        """
        received = difference.received.get(RowKind.TOKENS)
        keys = (
            key for key in difference.keys(RowKind.TOKENS) if received and key not in received.rows
        )
        lost = {key.removeprefix(RowKind.TOKENS.prefix) for key in keys}
        new = lost - self._returned
        is_taken = bool(new) and await return_lost(self._context, new.__contains__, token)
        self._returned = lost if is_taken else set()
        return not is_taken

    def plan(self, difference: TreeDifference) -> Steps[Plan]:
        plan = Plan()
        for kind, commands in self._commands.items():
            gone = []
            rows = []
            for key in difference.keys(kind):
                received = difference.received[kind].rows.get(key)
                local = difference.local[kind].rows.get(key)
                row = received and decode_acl(kind, received)
                if row and not (kind is RowKind.TOKENS and self._has_ended(row, difference)):
                    # Empty variables of templates have two encodings, so equal rows can differ.
                    if not (local and decode_acl(kind, local) == row):
                        rows.append(row)
                elif local and not row:
                    gone.append(key.removeprefix(kind.prefix))
                yield
            _delete(plan, commands, gone + commands.superseded(rows))
            # A deleted row has given up its name, and writing it under another one would bring it back.
            deleted = set(gone)
            displaced = [row for row in commands.displaced(rows) if id_of(row) not in deleted]
            _write(plan, commands, [*displaced, *rows])
        return plan

    def plan_urgent(self, difference: TreeDifference) -> Steps[Plan]:
        ended = []
        for key in difference.keys(RowKind.LIVE_TOKENS):
            accessor = key.removeprefix(RowKind.LIVE_TOKENS.prefix)
            row = difference.local[RowKind.TOKENS].rows.get(RowKind.TOKENS.prefix + accessor)
            if row and self._has_ended(decode_acl(RowKind.TOKENS, row), difference):
                ended.append(accessor)
            yield
        plan = Plan()
        _delete(plan, self._commands[RowKind.TOKENS], ended)
        return plan

    def problems(self, _plan: Plan, _log: logging.Logger) -> list[str]:
        return []

    def _has_ended(self, token: t.ACLToken, difference: TreeDifference) -> bool:
        """Returns True if the primary has deleted a token, perhaps after the state that is being received.

        A machine's token that the membership record still accepts never counts as deleted. Its deletion would
        have revoked it in the record, so the primary has lost it, for example in a restore.
        """
        live = difference.received.get(RowKind.LIVE_TOKENS)
        if live is None or self._context.membership.ledger.restorable(token.secret_id):
            return False
        row = live.rows.get(RowKind.LIVE_TOKENS.prefix + id_of(token))
        return row is None or bytes_of(row.raw_value) != live_value(token)


def _delete(plan: Plan, commands: AclCommands, ids: list[str]) -> None:
    deletable = [row_id for row_id in ids if row_id not in _BUILT_IN]
    for some in batched(deletable, BATCH_DELETES_MAX):
        subject = f"the deletion of {commands.kind}"
        plan.commands.append(PlannedCommand(*commands.deletion(some), subject, deleted=tuple(some)))


def _write(plan: Plan, commands: AclCommands, rows: list[Any]) -> None:
    for some in batches(rows, lambda row: len(encode(row))):
        plan.commands.append(PlannedCommand(*commands.upsert(some), commands.kind))
