"""What the leader does for ACLs (`initializeACLs` in agent/consul/leader.go).

In the primary: the built-in policy, the master token of the configuration, the anonymous token, and
accessors for tokens of before Consul 1.4. Where tokens are kept: those that ended are deleted.
"""

import asyncio
import logging
import uuid
from copy import replace

from proconsul.compat.capabilities import Capability
from proconsul.domain.acl import requests as r
from proconsul.domain.acl import types as t
from proconsul.domain.base import encode, raw_time
from proconsul.domain.catalog.validate import is_uuid
from proconsul.domain.log.messages import MessageType
from proconsul.domain.system_metadata import SERVER_TOKEN
from proconsul.rpc.blocking import next_change
from proconsul.server.acl.batches import batches
from proconsul.server.acl.bootstrap import management_token
from proconsul.server.acl.expired_people import remove_expired_forever
from proconsul.server.acl.reaper import reap_forever
from proconsul.server.acl.system import AclSystem
from proconsul.server.replication.fingerprint import FINGERPRINT, federation_fingerprint
from proconsul.server.subsystem import Work
from proconsul.state.errors import StateError
from proconsul.state.table import POLICIES
from proconsul.util.defaults import ANONYMOUS_SECRET
from proconsul.util.errors import ProconsulError

log = logging.getLogger("proconsul.server")

UPGRADES_MAX = 128
"""Tokens that get their accessors in one round."""
ROUND_S = 1.0
"""Between rounds of upgrades."""
WATCH_S = 300.0
_IMPLIED_RULES = 'mesh = "write"\npeering = "write"\n'
"""Later versions add these to the built-in policy. They follow from `operator`."""


async def initialize(system: AclSystem) -> None:
    """Write what every ACL system has. Raises `ProconsulError`."""
    if not system.settings.enabled:
        return
    has_token = system.context.store.metadata.row(SERVER_TOKEN).value
    if has_token and system.context.raft_servers().has(Capability.SYSTEM_METADATA):
        # As in Consul, each leader replaces it, so that the one in a backup is soon worthless.
        await system.context.set_metadata(SERVER_TOKEN, str(uuid.uuid4()))
    if not system.is_primary:
        await _forget_redacted(system)
        return
    log.info("initializing acls")
    await _ensure_policy(system)
    await _ensure_master(system)
    await _ensure_anonymous(system)
    await _inherit_bootstrap(system)


async def allow_restore(system: AclSystem) -> None:
    """Writes only what a management token needs. The anonymous token would mark a new ACL system."""
    await _ensure_policy(system)
    await _ensure_master(system)


def leader_routines(system: AclSystem, *, is_primary: bool) -> dict[str, Work]:
    """The loops of the leader in the primary or in a secondary, by their names."""
    loops: dict[str, Work] = {}
    if not system.settings.enabled:
        return loops
    if is_primary:
        loops["acl-upgrade"] = lambda: _upgrade_forever(system)
    if is_primary and system.context.config.agent_ca.enabled:
        loops["acl-expired-people"] = lambda: remove_expired_forever(system)
    if is_primary or system.settings.enable_token_replication:
        loops["acl-reaping"] = lambda: reap_forever(system)
    return loops


async def _forget_redacted(system: AclSystem) -> None:
    """Deletes a token whose secret is the placeholder for hidden secrets.

    Old versions replicated it by mistake (CVE-2019-8336).
    """
    token = system.rows.token_by_secret(t.REDACTED).value
    if token is not None:
        command = r.ACLTokenBatchDeleteRequest([token.accessor_id])
        await system.context.apply(MessageType.ACL_TOKEN_DELETE, command)


async def _ensure_policy(system: AclSystem) -> None:
    """The built-in policy, with today's rules; users may have given it another name."""
    existing = system.rows.by_id(POLICIES, t.POLICY_MANAGEMENT_ID).value
    if existing is not None and existing.rules.replace(_IMPLIED_RULES, "") == t.MANAGEMENT_RULES:
        return
    policy = t.ACLPolicy(
        id=t.POLICY_MANAGEMENT_ID,
        name=existing.name if existing else "global-management",
        description=existing.description
        if existing
        else "Builtin Policy that grants unlimited access",
        rules=t.MANAGEMENT_RULES,
    )
    await system.context.apply(
        MessageType.ACL_POLICY_SET, r.ACLPolicyBatchSetRequest([policy.hashed()])
    )
    log.info("Created ACL 'global-management' policy")


async def _ensure_master(system: AclSystem) -> None:
    secret = system.settings.tokens.master
    if not secret:
        return
    if system.settings.initial_tokens and not system.rows.can_bootstrap()[0]:
        return  # Like the other initial tokens, it must not come back after it was revoked.
    if not is_uuid(secret):
        log.warning("Configuring a non-UUID master token is deprecated")
    if system.rows.token_by_secret(secret).value is not None:
        return
    token = management_token(system, secret, "Master Token")
    if system.rows.can_bootstrap()[0]:
        try:
            await system.context.apply(MessageType.ACL_BOOTSTRAP, r.ACLTokenBootstrapRequest(token))
        except StateError as error:
            log.debug("master token: %s", error)
        else:
            log.info("Bootstrapped ACL master token from configuration")
            return
    await system.context.apply(MessageType.ACL_TOKEN_SET, r.ACLTokenBatchSetRequest([token]))
    log.info("Created ACL master token from configuration")


async def _ensure_anonymous(system: AclSystem) -> None:
    """For requests without a token. The old one gets its accessor by the upgrade."""
    rows = system.rows
    known = (t.TOKEN_ANONYMOUS_ID, ANONYMOUS_SECRET)
    if any(rows.token_by_secret(secret).value is not None for secret in known):
        return
    token = t.ACLToken(
        accessor_id=t.TOKEN_ANONYMOUS_ID,
        secret_id=ANONYMOUS_SECRET,
        description="Anonymous Token",
        raw_create_time=raw_time(system.context.unix_ns()),
    ).hashed()
    await system.context.apply(MessageType.ACL_TOKEN_SET, r.ACLTokenBatchSetRequest([token]))
    log.info("Created ACL anonymous token from configuration")


async def _inherit_bootstrap(system: AclSystem) -> None:
    """Closes `acl bootstrap` in a former secondary. Replication does not copy the mark that closes it."""
    store = system.context.store
    anonymous = system.rows.token_by_secret(ANONYMOUS_SECRET).value
    if not system.rows.can_bootstrap()[0] or anonymous is None:
        return
    created_ns = federation_fingerprint(store).acls_created_ns
    has_followed = created_ns and store.metadata.get(FINGERPRINT).value
    if has_followed or created_ns < system.context.membership.roles.latest.at_ns:
        # The command needs a token. This one stays as it is.
        await system.context.apply(MessageType.ACL_BOOTSTRAP, r.ACLTokenBootstrapRequest(anonymous))


async def _upgrade_forever(system: AclSystem) -> None:
    """Give accessors to tokens of before Consul 1.4, whenever there are any."""
    while True:
        await asyncio.sleep(ROUND_S)
        found = system.rows.tokens_to_upgrade(UPGRADES_MAX)
        if not found.value:
            await next_change((found.watch,), WATCH_S)
            continue
        try:
            # Old tokens contain their rules, so that all of them together may not fit into one command.
            for batch in batches(found.value, lambda token: len(encode(token))):
                tokens = [upgraded(token, str(uuid.uuid4())) for token in batch]
                command = r.ACLTokenBatchSetRequest(tokens, cas=True)
                await system.context.apply(MessageType.ACL_TOKEN_SET, command)
        except (ProconsulError, TimeoutError) as error:
            log.error("failed to apply acl token upgrade batch: error=%s", error)


def upgraded(token: t.ACLToken, accessor: str) -> t.ACLToken:
    """A token of before Consul 1.4 as one of today, with this accessor; its rules stay."""
    policies = token.policies
    if token.secret_id == ANONYMOUS_SECRET:
        accessor = t.TOKEN_ANONYMOUS_ID
    has_permissions = policies or token.service_identities or token.node_identities or token.roles
    if token.type == t.TYPE_MANAGEMENT and not has_permissions:
        policies = [t.ACLLink(t.POLICY_MANAGEMENT_ID)]
    return replace(token, accessor_id=accessor, policies=policies).hashed()
