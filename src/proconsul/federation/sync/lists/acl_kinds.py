"""The kinds of ACLs that a secondary copies: policies, roles and tokens.

Each class reads one kind in the primary and in our own state. `acls` compares and writes.
"""

from collections.abc import Sequence
from copy import replace
from typing import Any, Protocol

from proconsul.domain.acl import requests as r
from proconsul.domain.acl import types as t
from proconsul.domain.base import bytes_of
from proconsul.domain.errors import PermissionDeniedError
from proconsul.domain.federation.sync import RowKind
from proconsul.federation.sync.acl_commands import AclCommands
from proconsul.rpc import methods
from proconsul.runtime.scheduler import run_steps
from proconsul.server.acl.machine_tokens import return_lost
from proconsul.server.context import ServerContext
from proconsul.state.table import POLICIES, ROLES
from proconsul.util.errors import ProconsulError
from proconsul.util.steps import batched
from proconsul.wire.gotime import decode_time

READ_IDS_MAX = 4096
"""How many rows are requested in one call. A request is encoded in one call, and its size is limited."""


class ReplicationError(ProconsulError):
    """A round has failed. The message names the step."""


class ReplicatedKind(Protocol):
    """One kind of ACLs."""

    noun: str
    plural: str
    commands: AclCommands

    async def listed(self, min_index: int, secret: str) -> tuple[int, Sequence[Any]]:
        """The primary's index and its list, in which rules and secrets may be missing."""
        ...

    async def whole(self, ids: list[str], listed: Sequence[Any], secret: str) -> Sequence[Any]:
        """The primary's complete rows with these ids, all of which were `listed`."""
        ...

    async def mine(self) -> list[Any]:
        """Returns the rows that we have."""
        ...

    def key(self, row: Any) -> str:
        """The id of a listed row."""
        ...

    def version(self, row: Any) -> object:
        """Returns a value that is equal for a listed row and a stored one if their contents are.

        The hash is not enough, because it joins fields without separators, and omits a token's secret.
        It also stays the same when a linked row is deleted, and when a restore brings that row back.
        """
        ...


class ReplicatedPolicies:
    noun = "policy"
    plural = "policies"

    def __init__(self, context: ServerContext) -> None:
        self._context = context
        self._rows = context.store.acl
        self.commands = AclCommands(context, RowKind.POLICIES)

    async def listed(
        self, min_index: int, secret: str
    ) -> tuple[int, Sequence[t.ACLPolicyListStub]]:
        response = await self._context.primary.read(
            methods.ACL_POLICY_LIST, r.ACLPolicyListRequest(token=secret, min_query_index=min_index)
        )
        return response.index, response.policies or ()

    async def whole(
        self, ids: list[str], _listed: Sequence[Any], secret: str
    ) -> Sequence[t.ACLPolicy]:
        policies: list[t.ACLPolicy] = []
        for some in batched(ids, READ_IDS_MAX):
            response = await self._context.primary.read(
                methods.ACL_POLICY_BATCH_READ,
                r.ACLPolicyBatchGetRequest(token=secret, policy_ids=some),
            )
            policies += response.policies or ()
        return policies

    async def mine(self) -> list[Any]:
        return (await run_steps(self._rows.all(POLICIES), internal=True)).value

    def key(self, row: t.ACLPolicyListStub) -> str:
        return row.id

    def version(self, row: t.ACLPolicy | t.ACLPolicyListStub) -> object:
        return bytes_of(row.raw_hash), row.name, row.description, row.datacenters or None


class ReplicatedRoles:
    """The list of roles is complete, so `whole` makes no call."""

    noun = "role"
    plural = "roles"

    def __init__(self, context: ServerContext) -> None:
        self._context = context
        self._rows = context.store.acl
        self.commands = AclCommands(context, RowKind.ROLES)

    async def listed(self, min_index: int, secret: str) -> tuple[int, Sequence[t.ACLRole]]:
        response = await self._context.primary.read(
            methods.ACL_ROLE_LIST, r.ACLRoleListRequest(token=secret, min_query_index=min_index)
        )
        return response.index, response.roles or ()

    async def whole(
        self, ids: list[str], listed: Sequence[t.ACLRole], _secret: str
    ) -> Sequence[t.ACLRole]:
        wanted = set(ids)
        return [row for row in listed if row.id in wanted]

    async def mine(self) -> list[Any]:
        return (await run_steps(self._rows.all(ROLES), internal=True)).value

    def key(self, row: t.ACLRole) -> str:
        return row.id

    def version(self, row: t.ACLRole) -> object:
        return bytes_of(row.raw_hash), row.name, _identities(row), _ids(row.policies)


class ReplicatedTokens:
    """Global tokens only, since local ones belong to their datacenter.

    The replication token must have `acl:write`, or the secrets would come hidden.
    """

    noun = "token"
    plural = "tokens"

    def __init__(self, context: ServerContext) -> None:
        self._context = context
        self._rows = context.store.acl
        self.commands = AclCommands(context, RowKind.TOKENS)

    async def listed(self, min_index: int, secret: str) -> tuple[int, Sequence[t.ACLTokenListStub]]:
        read = self._context.primary.read
        request = r.ACLTokenListRequest(token=secret, include_global=True)
        response = await read(methods.ACL_TOKEN_LIST, replace(request, min_query_index=min_index))
        listed = {stub.accessor_id for stub in response.tokens or ()}
        if await return_lost(self._context, lambda accessor: accessor not in listed, secret):
            response = await read(methods.ACL_TOKEN_LIST, request)
        return response.index, response.tokens or ()

    async def whole(
        self, ids: list[str], _listed: Sequence[Any], secret: str
    ) -> Sequence[t.ACLToken]:
        tokens: list[t.ACLToken] = []
        for some in batched(ids, READ_IDS_MAX):
            tokens += await self._unredacted(some, secret)
        return tokens

    async def _unredacted(self, ids: list[str], secret: str) -> list[t.ACLToken]:
        response = await self._context.primary.read(
            methods.ACL_TOKEN_BATCH_READ, r.ACLTokenBatchGetRequest(token=secret, accessor_ids=ids)
        )
        tokens: list[t.ACLToken] = response.tokens or []
        if response.redacted or any(token.secret_id == t.REDACTED for token in tokens):
            raise ReplicationError(
                "failed to retrieve unredacted tokens - replication token in use does not grant "
                f"acl:write: {PermissionDeniedError.MESSAGE}"
            )
        return tokens

    async def mine(self) -> list[Any]:
        """Omits the tokens that a newly confined datacenter is about to turn into local ones."""
        stored = await run_steps(self._rows.tokens(local=False, global_=True), internal=True)
        ledger = self._context.membership.ledger
        return [token for token in stored.value if not ledger.is_issued_here(token)]

    def key(self, row: t.ACLTokenListStub) -> str:
        return row.accessor_id

    def version(self, row: t.ACLToken | t.ACLTokenListStub) -> object:
        created_ns = decode_time(bytes_of(row.raw_create_time))
        return (
            bytes_of(row.raw_hash),
            created_ns,
            _identities(row),
            _ids(row.policies),
            _ids(row.roles),
            row.name if row.name and self.commands.stores_token_names else None,
        )


def _identities(row: t.ACLRole | t.ACLToken | t.ACLTokenListStub) -> list[object]:
    kinds = row.service_identities, row.node_identities, row.templated_policies
    return [kind or None for kind in kinds]


def _ids(links: list[t.ACLLink] | None) -> list[str]:
    return [link.id for link in links or ()]
