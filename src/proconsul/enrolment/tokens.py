"""The tokens of enrolled machines. Only the primary's leader calls these functions.

They are ordinary global tokens, whose description names their machine. Replication therefore carries the
list of machines to every datacenter that may become the primary.
"""

from __future__ import annotations

import uuid
from collections.abc import Iterable, Mapping

from msgspec import Struct

from proconsul.compat.capabilities import Capability
from proconsul.domain.acl import requests as r
from proconsul.domain.acl import types as t
from proconsul.domain.acl.machine_tokens import TokenOwner, owner_of
from proconsul.domain.base import raw_time
from proconsul.domain.enrolment.machines import AGENT, POLICY_RULES
from proconsul.domain.log.messages import MessageType
from proconsul.domain.system_metadata import Record
from proconsul.runtime.scheduler import run_steps
from proconsul.server.context import ServerContext
from proconsul.state.table import POLICIES, TOKENS

INITIAL_TOKENS_CREATED = Record("initial-tokens", bool)


class MachineToken(Struct, frozen=True):
    node: str
    kind: str
    token: t.ACLToken


def machine_token(token: t.ACLToken, datacenter: str) -> MachineToken | None:
    """Returns None unless the token belongs to an enrolled machine of the datacenter."""
    if (owner := owner_of(token)) and owner.datacenter == datacenter:
        return MachineToken(owner.node, owner.kind, token)
    return None


async def machine_tokens(context: ServerContext, datacenter: str) -> list[MachineToken]:
    """Returns the tokens of all enrolled machines of a datacenter."""
    found: list[MachineToken] = []

    def collect(token: t.ACLToken) -> bool:
        if row := machine_token(token, datacenter):
            found.append(row)
        return False

    await run_steps(context.store.acl.all(TOKENS, collect))
    return found


async def delete_tokens(context: ServerContext, tokens: Iterable[MachineToken]) -> None:
    """Revokes the tokens in one commit."""
    if accessors := [row.token.accessor_id for row in tokens]:
        await context.apply(MessageType.ACL_TOKEN_DELETE, r.ACLTokenBatchDeleteRequest(accessors))


async def create_tokens(
    context: ServerContext, datacenter: str, node: str, secrets: Mapping[str, str], accessor_id: str
) -> None:
    """Creates a token for each kind in `secrets`, in one commit. The agent token gets `accessor_id`."""
    tokens = [
        t.ACLToken(
            accessor_id=accessor_id if kind == AGENT else str(uuid.uuid4()),
            secret_id=secret,
            description=TokenOwner(kind, node, datacenter).description,
            policies=None if kind == AGENT else [await _ensure_policy(context, kind)],
            node_identities=[t.ACLNodeIdentity(node, datacenter)] if kind == AGENT else None,
            raw_create_time=raw_time(context.unix_ns()),
        ).hashed()
        for kind, secret in secrets.items()
    ]
    if tokens:
        await context.apply(MessageType.ACL_TOKEN_SET, r.ACLTokenBatchSetRequest(tokens))


async def _ensure_policy(context: ServerContext, kind: str) -> t.ACLLink:
    """Returns a link to the policy of a kind of token. Rules that an operator has changed are kept."""
    name = f"proconsul-{kind}"
    policy = context.store.acl.stored_by_name(POLICIES, name)
    if policy is None:
        policy = t.ACLPolicy(
            id=str(uuid.uuid4()),
            name=name,
            description=f"For the {kind} tokens of enrolled nodes",
            rules=POLICY_RULES[kind],
        ).hashed()
        await context.apply(MessageType.ACL_POLICY_SET, r.ACLPolicyBatchSetRequest([policy]))
    return t.ACLLink(policy.id)


async def create_initial_tokens(context: ServerContext) -> None:
    """Creates `acl.initial_tokens` for this server. It happens once, so that they can be revoked."""
    identity, secrets = context.config.identity, context.config.acl.initial_tokens
    if not secrets or not identity.is_primary or not context.raft_servers().has(Capability.RECORDS):
        return
    if context.store.metadata.get(INITIAL_TOKENS_CREATED).value:
        return
    missing = {
        kind: secret
        for kind, secret in secrets.items()
        if context.store.acl.token_by_secret(secret).value is None
    }
    await create_tokens(context, context.datacenter, identity.node_name, missing, str(uuid.uuid4()))
    await context.update_record(INITIAL_TOKENS_CREATED, lambda _: True)
