"""The rules for giving a person a role (docs/design/certificates.md).

They hold for `People.Add`, and for a person's token with only ready roles that `ACL.TokenSet` creates, since
that is the same act. Any other token has exactly the permissions that its author has spelled out.

A token with another role ends her earlier ones, together with their certificates and connections. That is
recorded like an expiry: no restore revives the tokens, and a site that is away makes nobody else reconnect.
Her SSH keys end too, unless the new role may dial as their identity.
"""

import logging
from collections.abc import Collection, Iterator, Sequence
from copy import replace

from proconsul.domain.acl.identities import has_links
from proconsul.domain.acl.people import person_of
from proconsul.domain.acl.ready_roles import identity_of, may_dial, ready_role
from proconsul.domain.acl.types import ACLToken
from proconsul.domain.federation.membership import Row
from proconsul.domain.federation.removed_people import PersonRemoval, ssh_access_of
from proconsul.domain.federation.ssh_grants import Dated
from proconsul.server.acl import people
from proconsul.server.acl.checks import links_by_id
from proconsul.server.acl.other_sites import registrations
from proconsul.server.acl.system import AclSystem
from proconsul.server.reads import RequestError
from proconsul.state.table import ROLES
from proconsul.util.gocase import go_lower
from proconsul.util.listing import some_names

log = logging.getLogger("proconsul.acl")

SITES_SHOWN = 3


def ready_roles_of(system: AclSystem, token: ACLToken) -> tuple[str, ...]:
    """Returns the roles of a person's new token, if it has only ready roles. Raises `RequestError`."""
    if not person_of(token) or _has_other_links(token):
        return ()
    links = links_by_id(system.rows, ROLES, token.roles) or ()
    names = tuple(
        go_lower(row.name) for link in links if (row := system.rows.stored(ROLES, link.id))
    )
    return names if all(map(ready_role, names)) else ()


def _has_other_links(token: ACLToken) -> bool:
    return has_links(replace(token, roles=None))


async def kept_roles(system: AclSystem, name: str) -> tuple[str, ...]:
    """Returns the roles that a renewal gives her. A provider's roles last only as long as its sign-in.

    Raises `RequestError` if her tokens differ in their roles.
    """
    context = system.context
    tokens = await unrevoked(system, name)
    if (person := people.summarize(context, name, tokens)).expired:
        return person.roles
    own = (row for row in tokens if not (row.auth_method or row.is_expired(context.unix_ns())))
    choices = set(map(people.role_names, own)) - {()}
    if len(choices) > 1:
        held = ", ".join(sorted({role for roles in choices for role in roles}))
        raise RequestError(
            f"{name} has tokens with different roles ({held}): choose with -role or -identity"
        )
    return next(iter(choices), ())


async def refuse_services(system: AclSystem, roles: Collection[str], secret: str) -> None:
    """Raises `RequestError` if a role dials as a service of any site. `secret` is the caller's token."""
    identities = {identity_of(go_lower(role)) for role in roles} - {""}
    if identities and (
        found := await registrations(system.context, system.sites, identities, secret)
    ):
        service = found[0][0]
        sites = some_names([site for name, site in found if name == service], SITES_SHOWN)
        raise RequestError(
            f"{service} is a service in {sites}, so a person could call all that it may call: choose"
            " another -identity, or give `proconsul people add` the option -as-service"
        )


async def superseded(
    system: AclSystem, name: str, roles: Collection[str], secret: str
) -> Sequence[ACLToken]:
    """Returns the tokens that end if she gets these roles: all of hers, or none.

    An expired token counts, since the clock may be wrong. Raises `RequestError` if one is the caller's.
    """
    tokens = await unrevoked(system, name)
    wanted = set(map(go_lower, roles))
    if not any(
        _has_other_links(token) or set(map(go_lower, people.role_names(token))) != wanted
        for token in tokens
    ):
        return ()
    refuse_own(name, tokens, secret)
    return tokens


def refuse_own(name: str, tokens: Sequence[ACLToken], secret: str) -> None:
    """Raises `RequestError` if the caller's token is among those that are about to end."""
    if any(token.secret_id == secret for token in tokens):
        raise RequestError(
            f"{name} cannot change their own role, since that ends their tokens: run this with another token"
        )


def ends_ssh_access(system: AclSystem, name: str, roles: Collection[str]) -> bool:
    """Returns True if she has SSH keys for an identity as which these roles may not dial."""
    access = ssh_access_of(system.context.membership.refresh(), name)
    return access is not None and not may_dial(list(map(go_lower, roles)), access.identity)


async def supersede(system: AclSystem, name: str, roles: Collection[str], secret: str) -> int:
    """Ends the `superseded` tokens, and returns their number.

    The caller holds `people.exclusively` until it has stored her new token, which it has already validated.
    """
    tokens = await superseded(system, name, roles, secret)
    ends_keys = ends_ssh_access(system, name, roles)

    def rows_of(removal: PersonRemoval) -> Iterator[Row]:
        yield removal.expiry()
        if ends_keys:
            grant = system.context.membership.current.ssh_grants[name]
            yield replace(grant, keys=Dated(removal.at_ns, ()))

    if tokens or ends_keys or _expired_with_other_roles(system, name, roles):
        await people.end_tokens(system, name, rows_of)
        log.warning("a person got another role, which ends the earlier tokens: name=%s", name)
    return len(tokens)


def _expired_with_other_roles(system: AclSystem, name: str, roles: Collection[str]) -> bool:
    """A new primary that knows none of her later tokens would renew the roles of her last expiry."""
    former = people.summarize(system.context, name, ()).roles
    return bool(former) and set(map(go_lower, former)) != set(map(go_lower, roles))


async def unrevoked(system: AclSystem, name: str) -> list[ACLToken]:
    """Returns her tokens that no removal has ended, including expired ones."""
    tokens = await people.tokens_of(system, name)
    return [token for token in tokens if not system.context.membership.ledger.is_revoked(token)]
