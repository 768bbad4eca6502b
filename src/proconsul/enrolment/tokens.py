"""Creates the tokens of enrolled machines, and deletes those that the membership record has revoked.

They are ordinary global tokens, or local ones in a branch. `domain.federation.token_ledger` decides which
of them are valid.

A machine gets these tokens. Operators may change their policies. The tokens end with their machine, which
regains lost ones by its key.

    token         for        policy
    agent         all        none; its node identity writes its own node, and reads services
    dns           all        `proconsul-dns` reads nodes, services and prepared queries
    edge          edges      `proconsul-edge` writes `edge`, and reads the mesh and its web sites' keys
    gateway       gateways   `proconsul-gateway` writes `mesh-gateway`, and reads nodes and services
    replication   servers    `proconsul-replication` has the rules for replication

A revocation makes each leader pass over its machines and ACL tokens once. Any change of the record empties a
server's cache of resolved tokens.
"""

import asyncio
import logging
import uuid
from collections.abc import Mapping
from copy import replace

from proconsul.compat.capabilities import Capability
from proconsul.domain.acl import requests as r
from proconsul.domain.acl import types as t
from proconsul.domain.base import raw_time
from proconsul.domain.catalog.kubernetes import ANY_NODE, CLUSTER
from proconsul.domain.catalog.validate import is_uuid
from proconsul.domain.enrolment.grants import service_of
from proconsul.domain.enrolment.machines import (
    AGENT,
    DNS,
    GATEWAY,
    MANAGEMENT,
    POLICY_RULES,
    REPLICATION,
    permitted_kinds,
    token_kinds,
)
from proconsul.domain.enrolment.token_owners import TokenOwner, as_local
from proconsul.domain.errors import DomainError, EnrolmentRefusedError
from proconsul.domain.federation import cluster_tokens
from proconsul.domain.federation.membership_rows import (
    ListedMachine,
    ListedToken,
    Revocation,
    Revoked,
)
from proconsul.domain.federation.token_ledger import TokenLedger, token_row
from proconsul.domain.log.messages import MessageType
from proconsul.domain.system_metadata import Record
from proconsul.enrolment.issuer import is_other_branch
from proconsul.runtime.scheduler import run_steps
from proconsul.server.acl.machine_tokens import token_of
from proconsul.server.context import ServerContext
from proconsul.server.membership_record.local_copy import RECHECK_S
from proconsul.state.table import POLICIES, TOKENS

log = logging.getLogger("proconsul.enrolment")

INITIAL_TOKENS_CREATED = Record("initial-tokens", bool)
PAUSE_S = 0.5
"""Changes of the record within this time are handled together."""
UPGRADE_POLL_S = 5.0


async def issue_tokens(context: ServerContext, machine: ListedMachine) -> dict[str, str]:
    """Returns the secrets of the machine's roles by kind. Creates missing tokens, on the leader.

    The primary stores nothing of a branch's secrets. The machine claims them from its own leader.
    """
    if is_other_branch(context, machine.datacenter):
        for kind in DNS, REPLICATION, GATEWAY:
            await _ensure_policy(context, kind)
        return {kind: str(uuid.uuid4()) for kind in token_kinds(machine.roles)}
    ledger = context.membership.ledger
    secrets: dict[str, str] = {}
    earlier = ledger.rows_of(machine)
    for listed in earlier:
        token = token_of(context, listed)
        if (
            token
            and listed.kind in token_kinds(machine.roles)
            and ledger.restorable(token.secret_id) == listed
        ):
            secrets[listed.kind] = token.secret_id
    new = {}
    for kind in token_kinds(machine.roles):
        if kind not in secrets:
            secret = secrets[kind] = str(uuid.uuid4())
            accessor = machine.enrolment_id if kind == AGENT and not earlier else str(uuid.uuid4())
            new[secret] = token_row(machine, kind, secret, accessor)
    await create_tokens(context, new)
    return secrets


def check_cluster_token(ledger: TokenLedger, datacenter: str, secret: str) -> None:
    """Raises `EnrolmentRefusedError` for another cluster's token, which would outlast the new server."""
    token = ledger.listed(secret)
    if token and token.node == ANY_NODE and token.datacenter != datacenter:
        raise EnrolmentRefusedError(
            f"acl.tokens.replication is that of {token.datacenter}: choose a new UUID for {datacenter}"
        )


async def create_cluster_token(context: ServerContext, datacenter: str, secret: str) -> None:
    """Creates the token of a Kubernetes cluster's installer, unless that secret exists or was revoked.

    This happens only when a server enrols, so the secret expires with an invitation that nobody uses.
    """
    record = context.membership.refresh()
    accessor = str(uuid.uuid4())
    ledger = context.membership.ledger
    token = ledger.listed(secret) or cluster_tokens.new_row(
        record, datacenter=datacenter, secret=secret, kind=REPLICATION, accessor_id=accessor
    )
    if not ledger.is_valid(token):
        log.warning(
            "a new server has a revoked token in acl.tokens.replication, which the Helm chart needs;"
            " see docs/how-to/kubernetes.md: datacenter=%s", datacenter,
        )  # fmt: skip
    elif token.kind and not context.store.acl.token_by_secret(secret).value:
        await create_tokens(context, {secret: token})


async def create_tokens(context: ServerContext, rows: Mapping[str, ListedToken]) -> None:
    """Lists tokens, given by their secrets, and then creates the missing ones in one commit."""
    if not rows:
        return
    acl = context.store.acl
    if context.is_branch and not acl.was_written(POLICIES):
        raise DomainError(
            f"{context.datacenter} has not yet received the ACL policies: its servers must reach a"
            f" gateway of {context.config.identity.primary_datacenter} once"
        )
    await context.membership.commit(*rows.values())
    tokens = []
    for secret, row in rows.items():
        if acl.token_by_secret(secret).value is not None:
            continue
        is_agent = row.kind == AGENT
        is_free = is_uuid(row.accessor_id) and not acl.token_by_accessor(row.accessor_id).value
        service = service_of(row.kind)
        token = t.ACLToken(
            accessor_id=row.accessor_id if is_free else str(uuid.uuid4()),
            secret_id=secret,
            description=TokenOwner(row.kind, row.node, row.datacenter).description,
            policies=None if is_agent or service else [await _ensure_policy(context, row.kind)],
            service_identities=[t.ACLServiceIdentity(service)] if service else None,
            node_identities=[t.ACLNodeIdentity(row.node, row.datacenter)] if is_agent else None,
            raw_create_time=raw_time(context.unix_ns()),
        )
        if row.node == ANY_NODE:
            links = [*(token.policies or ()), await _ensure_policy(context, CLUSTER)]
            token = replace(
                token,
                description=cluster_tokens.DESCRIPTION_PREFIX + row.datacenter,
                policies=links,
            )
        tokens.append(as_local(token) if context.is_branch else token.hashed())
    if tokens:
        command = r.ACLTokenBatchSetRequest(tokens, allow_missing_links=context.is_branch)
        await context.apply(MessageType.ACL_TOKEN_SET, command)
    for token in tokens:
        log.info("created the %s: accessorID=%s", token.description, token.accessor_id)


async def _ensure_policy(context: ServerContext, kind: str) -> t.ACLLink:
    """Returns a link to the policy of a kind of token. Rules that an operator has changed are kept."""
    if kind == MANAGEMENT:
        return t.ACLLink(t.POLICY_MANAGEMENT_ID)
    name = f"proconsul-{kind}"
    acl = context.store.acl
    # With a fixed ID, the tokens in secondaries keep their link if a restore has lost the policy.
    policy_id = str(uuid.uuid5(uuid.NAMESPACE_URL, f"proconsul://policy/{kind}"))
    policy = acl.stored_by_name(POLICIES, name) or acl.stored(POLICIES, policy_id)
    if policy is None and context.is_branch:  # Replication brings it.
        return t.ACLLink(policy_id)
    if policy is None:
        policy = t.ACLPolicy(
            id=policy_id,
            name=name,
            description=f"For the {kind} tokens of enrolled nodes",
            rules=POLICY_RULES[kind],
        ).hashed()
        await context.apply(MessageType.ACL_POLICY_SET, r.ACLPolicyBatchSetRequest([policy]))
    return t.ACLLink(policy.id)


async def create_initial_tokens(context: ServerContext) -> None:
    """Creates `acl.initial_tokens` for this server. It happens once, so that they can be revoked."""
    identity = context.config.identity
    secrets = context.config.acl.initial_tokens
    if not secrets or not identity.is_primary or not context.raft_servers().has(Capability.RECORDS):
        return
    if context.store.metadata.get(INITIAL_TOKENS_CREATED).value:
        return
    name = context.datacenter, identity.node_name.lower()
    # Without the managed CA, no machine is listed.
    own = next(iter(context.membership.refresh().members(*name)), ListedMachine(*name, "", "", ()))
    ledger = context.membership.ledger
    rows = {
        secret: ledger.listed(secret) or token_row(own, kind, secret, str(uuid.uuid4()))
        for kind, secret in secrets.items()
    }
    await create_tokens(context, {key: row for key, row in rows.items() if ledger.is_valid(row)})
    await context.update_record(INITIAL_TOKENS_CREATED, lambda _: True)


async def stored_rows(context: ServerContext) -> dict[str, ListedToken]:
    """Returns the rows of the machines' tokens in this datacenter's state, by accessor ID."""
    context.membership.refresh()
    ledger = context.membership.ledger
    found: dict[str, ListedToken] = {}

    def collect(token: t.ACLToken) -> bool:
        if listed := ledger.row_of(token):
            found[token.accessor_id] = listed
        return False

    await run_steps(context.store.acl.all(TOKENS, collect))
    return found


async def reconcile(context: ServerContext) -> None:
    """Deletes revoked tokens, and lists those that the record lacks. Every leader runs it.

    A secondary does not wait for the primary, because only a deletion expires the caches of its agents.
    It needs no fence during a promotion, since all datacenters reach the same result.
    """
    rows = await stored_rows(context)
    if context.is_branch:
        await _reconcile_own(context, rows)
    await _revoke_cluster_tokens(context, rows)
    ledger = context.membership.ledger
    listed = ledger.record.tokens
    is_primary = context.config.identity.is_primary
    revoked = [
        accessor
        for accessor, row in rows.items()
        if not ledger.is_valid(listed.get(row.id, row))
        and (is_primary or row.id in listed or ledger.record.pruned.covers_token(row))
    ]
    if revoked:
        await context.apply(MessageType.ACL_TOKEN_DELETE, r.ACLTokenBatchDeleteRequest(revoked))
        log.info("deleted revoked tokens of machines: count=%d", len(revoked))
    unlisted = [row for row in rows.values() if row.id not in listed and ledger.is_valid(row)]
    if unlisted and is_primary and records_deletions(context):
        await context.membership.commit(*unlisted)


async def _revoke_cluster_tokens(context: ServerContext, rows: Mapping[str, ListedToken]) -> None:
    """Revokes the tokens that have outlived a server of their cluster."""
    membership = context.membership
    now_s = context.unix_ns() // 10**9
    for accessor, row in rows.items():
        if row.node == ANY_NODE and (token := context.store.acl.token_by_accessor(accessor).value):
            created_s = token.created_ns // 10**9
            if cluster_tokens.has_outlived_server(membership.current, row, created_s, now_s):
                await membership.commit(cluster_tokens.revocation_of(row, now_s))


async def _reconcile_own(context: ServerContext, rows: Mapping[str, ListedToken]) -> None:
    """Makes the tokens of this branch local, and revokes those whose role or grant the primary has ended.

    The secrets stay, so the agents and proxies of a newly confined datacenter notice nothing.
    """
    own = {key: row for key, row in rows.items() if row.datacenter == context.datacenter}
    ledger = context.membership.ledger
    now_s = context.unix_ns() // 10**9
    updates: list[ListedToken | Revocation] = [
        Revocation(Revoked.TOKEN, row.id, now_s, "its role or grant has ended")
        for row in own.values()
        if is_obsolete(ledger, row)
    ]
    updates += (row for row in own.values() if row.id not in ledger.record.tokens)
    if updates:
        await context.membership.commit(*updates)
    stored = (context.store.acl.token_by_accessor(accessor).value for accessor in own)
    if changed := [as_local(token) for token in stored if token and not token.local]:
        command = r.ACLTokenBatchSetRequest(changed, cas=True, allow_missing_links=True)
        await context.apply(MessageType.ACL_TOKEN_SET, command)
        log.info("made the tokens of this branch's machines local: count=%d", len(changed))


def is_obsolete(ledger: TokenLedger, token: ListedToken) -> bool:
    """Returns True if a branch's machine no longer has the role or the name for which it got a token."""
    if service := service_of(token.kind):
        grant = ledger.record.grant(token.enrolment_id, service)
        return grant.is_withdrawn or 0 < token.grant_changes < grant.changes
    return bool(token.kind) and any(
        token.kind not in permitted_kinds(machine.roles, is_branch=True)
        for machine in ledger.owners_of(token)
    )


async def reconcile_forever(context: ServerContext) -> None:
    """A leader routine. A restore starts it again."""
    while True:
        record = context.membership.refresh()
        timeout_s = RECHECK_S if records_deletions(context) else UPGRADE_POLL_S
        await reconcile(context)
        await asyncio.sleep(PAUSE_S)
        # A branch also makes new tokens local.
        wait = (
            context.membership.next_change
            if context.is_branch
            else context.membership.next_revocation
        )
        await wait(record, timeout_s)


def records_deletions(context: ServerContext) -> bool:
    """Returns False while Consul may lead, which would delete a token without revoking it in the record."""
    return context.raft_servers().has(Capability.MEMBERSHIP)
