"""What an SSH entrance may ask of the servers of its datacenter (docs/design/certificates.md).

No ACL rule makes a token an entrance's, so neither a policy nor a clone can. The membership record has to
list it for an active machine with that role.
"""

from collections.abc import Sequence
from copy import replace
from functools import partial
from itertools import filterfalse

from proconsul.compat.capabilities import Capability
from proconsul.domain.acl.people import person_of
from proconsul.domain.acl.ssh_access import EntranceRoster, SshAccess, counts_as_sign_in
from proconsul.domain.enrolment.machines import SSH
from proconsul.domain.errors import PermissionDeniedError
from proconsul.domain.federation.membership_rows import ListedMachine
from proconsul.domain.federation.removed_people import all_ssh_access, ssh_access_of
from proconsul.domain.options import DCSpecificRequest
from proconsul.rpc import methods
from proconsul.rpc.table import Call, Cost, Endpoint
from proconsul.runtime.scheduler import run_steps
from proconsul.server.acl.system import AclSystem
from proconsul.server.context import ServerContext
from proconsul.server.reads import scan
from proconsul.state.table import TOKENS
from proconsul.state.watch import QueryResult
from proconsul.util.refusal import Refusal
from proconsul.util.steps import Steps


def check_support(context: ServerContext) -> Refusal | None:
    """Returns why the federation can have neither entrances nor SSH keys yet, or None.

    Any full member may become the primary, and an older one would remove a person without her keys.
    """
    if not (context.config.agent_ca.enabled and context.config.acl.enabled):
        return Refusal(
            "SSH entrances need ACLs and agent_ca.enabled, as `proconsul setup` has them"
        )
    needed = Capability.SSH_ENTRANCE
    if refusal := context.raft_servers().refusal(needed, "knows no SSH entrances"):
        return refusal
    outdated = context.replicas.datacenters_without(needed)
    if full_members := list(filterfalse(context.membership.roles.is_branch, outdated)):
        return Refusal(
            "SSH entrances need this release in all full members: first upgrade the servers of"
            f" {', '.join(full_members)}"
        )
    return None


def require_entrance(
    context: ServerContext, secret: str, *, anywhere: bool = False
) -> ListedMachine:
    """Returns the entrance that has this token. Raises `PermissionDeniedError` for any other token.

    It must be in this datacenter, or with `anywhere` in any full member.
    """
    record = context.membership.refresh()
    ledger = context.membership.ledger
    token = ledger.listed(secret)
    if (
        token
        and token.kind == SSH
        and ledger.is_valid(token)
        and (anywhere or token.datacenter == context.datacenter)
        and not record.roles.is_branch(token.datacenter)
    ):
        for machine in ledger.owners_of(token):
            if SSH in machine.roles and record.is_active(machine):
                return machine
    raise PermissionDeniedError(
        f"this is not the token of an SSH entrance of {context.datacenter}: see `proconsul machines list`"
    )


async def require_admitted(context: ServerContext, name: str, identity: str) -> SshAccess:
    """Returns a person who may now call as `identity`. Otherwise it raises `PermissionDeniedError`."""
    access = ssh_access_of(context.membership.refresh(), name)
    if access is None:
        raise PermissionDeniedError(f"{name[:128]!r} has no SSH keys, or was removed")
    if access.identity != identity:
        raise PermissionDeniedError(f"{name} calls only as {access.identity}")
    [access] = (await run_steps(_with_sign_ins(context, [access]))).value
    now_s = context.unix_ns() / 1e9
    if access.has_expired(now_s):
        raise PermissionDeniedError(f"the SSH access of {name} has expired")
    if access.needs_sign_in(now_s):
        raise PermissionDeniedError(f"{name} has no valid sign-in with {access.auth_method}")
    return access


def _with_sign_ins(
    context: ServerContext, people: Sequence[SshAccess]
) -> Steps[QueryResult[tuple[SshAccess, ...]]]:
    """Adds `signed_in_until_s`. The index and the watch cover the record, and the tokens if they matter."""
    index, _, watch = context.store.metadata.version()
    by_name = {access.name: access for access in people}
    signing_in = {access.name for access in people if access.auth_method}
    if signing_in:
        acl = context.store.acl
        index = max(index, acl.last_change())
        watch = watch.merged(acl.changes())
        tokens = yield from acl.all(TOKENS, lambda token: person_of(token) in signing_in)
        for token in tokens.value:
            access = by_name[person_of(token)]
            if counts_as_sign_in(access, token) and not context.membership.ledger.is_revoked(token):
                until_s = max(access.signed_in_until_s, (token.expires_ns or 0) // 10**9)
                by_name[access.name] = replace(access, signed_in_until_s=until_s)
    return QueryResult(index, tuple(by_name.values()), watch)


async def _roster(
    context: ServerContext, request: DCSpecificRequest, _call: Call
) -> EntranceRoster:
    def query() -> Steps[QueryResult[EntranceRoster]]:
        require_entrance(context, request.token)  # It may be revoked while the query waits.
        everybody = all_ssh_access(context.membership.refresh())
        index, people, watch = yield from _with_sign_ins(context, everybody)
        roster = EntranceRoster(datacenter=context.datacenter, people=people)
        return QueryResult(index, roster, watch)

    return await scan(context, request, lambda: run_steps(query()), until_changed=True)


def endpoints(system: AclSystem) -> list[Endpoint]:
    roster = partial(_roster, system.context)
    return [Endpoint(methods.ENTRANCE_PEOPLE, Cost.ROWS, roster, system.check)]
