"""Marks and shortens the leaves of people, and closes their connections after a removal (ADR 97).

Each datacenter notes the identities for which it signs. So neither a sign-in nor a leaf sends anything to
other sites, and the note is still there after the person has logged out.
"""

from __future__ import annotations

from functools import partial

from msgspec.structs import replace

from proconsul.acl.resolver import TokenResolver
from proconsul.compat.capabilities import Capability
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.acl.people import person_of
from proconsul.domain.acl.types import ACLToken
from proconsul.domain.errors import AclNotFoundError, DomainError, PermissionDeniedError
from proconsul.domain.federation.removed_people import PersonRemoval
from proconsul.domain.mesh.ca.people import CERTIFIED_PEOPLE, BranchCutoffRequest, CertifiedPerson
from proconsul.mesh.ca.anchors import AnchorView
from proconsul.mesh.ca.requesters import with_certified_name
from proconsul.mesh.ca.signing import PersonalLimits
from proconsul.rpc import methods
from proconsul.rpc.blocking import next_change
from proconsul.server.context import ServerContext

LEAF_LIFE_NS = 59 * 60 * 10**9
"""Leaves are backdated by a minute, so a person's leaf is valid for an hour in all."""


class PersonalLeaves:
    """The part of one datacenter's CA that concerns people."""

    def __init__(
        self, context: ServerContext, resolver: TokenResolver, anchors: AnchorView
    ) -> None:
        self._context = context
        self._resolver = resolver
        self._anchors = anchors

    async def token_of(self, secret: str, authorizer: Authorizer) -> ACLToken | None:
        """Returns the token if it is a person's. `authorizer` is the result of resolving it.

        Raises `AclNotFoundError` or `AclRemoteError` if it cannot be found any more, because it may be hers.
        The down policy is exempt, since it also admits a secret that belongs to no token.
        """
        if authorizer.is_unrestricted() or not (secret and self._resolver.enabled):
            return None
        is_known, token = self._resolver.peek(secret)
        if not is_known:
            if self._resolver.is_down_policy(authorizer):
                return None
            token, _ = await self._resolver.roles_of(secret)
        elif token is None:
            raise AclNotFoundError
        return token if token and person_of(token) else None

    async def record(self, token: ACLToken, identity: str) -> PersonalLimits:
        """Notes that a person gets a leaf, and returns its limits. Raises `DomainError` and Raft's errors."""
        context = self._context
        if not context.config.agent_ca.enabled:
            raise DomainError(
                "people get certificates only with agent_ca.enabled, because a removal could not end them:"
                " use a token with a service identity"
            )
        if refusal := context.raft_servers().refusal(Capability.PEOPLE, "cannot remove people"):
            raise DomainError(refusal.reason)
        name = person_of(token)
        removals = self._anchors.query().value.removals_of(name)
        if removals.times_ns and token.created_ns <= removals.latest_ns:
            raise PermissionDeniedError(f"{name} was removed: see `proconsul people list`")

        def extended(earlier: CertifiedPerson | None) -> CertifiedPerson:
            known = earlier or CertifiedPerson(name, closed_ns=removals.closed_ns)
            return replace(
                known,
                identities=with_certified_name(identity, known.identities),
                auth_methods=tuple(sorted({*known.auth_methods, token.auth_method} - {""})),
                signed_in_ns=max(known.signed_in_ns, token.created_ns),
            )

        await context.update_record(CERTIFIED_PEOPLE, extended, name)
        ends_ns = context.unix_ns() + LEAF_LIFE_NS
        return PersonalLimits(removals.marker, min(ends_ns, token.expires_ns or ends_ns))

    async def close_removed_forever(self) -> None:
        """Publishes the identities of each removed person, which closes their open connections."""
        context = self._context
        while True:
            watch = context.store.metadata.version().watch
            for person in context.store.metadata.all(CERTIFIED_PEOPLE).value:
                closed_ns = self._anchors.query().value.removals_of(person.name).closed_ns
                if closed_ns > person.closed_ns:
                    await self._close(PersonRemoval(person.name, closed_ns), person.identities)
                    settle = partial(_after_closing, closed_ns)
                    await context.update_record(CERTIFIED_PEOPLE, settle, person.name)
            await next_change([watch])

    async def _close(self, removal: PersonRemoval, identities: tuple[str, ...]) -> None:
        """Commits a cutoff for each identity.

        The cutoffs of a branch count only inside it, because it must not close the connections of other
        sites' services. So a branch also asks the primary to close its own connections to other sites.
        """
        context = self._context
        await context.membership.commit(*map(removal.cutoff_of_service, identities))
        if context.is_branch:
            primary = context.config.identity.primary_datacenter
            request = BranchCutoffRequest(
                datacenter=primary, name=removal.name, at_ns=removal.at_ns
            )
            await context.call_datacenter(methods.PEOPLE_CUT_OFF_BRANCH, primary, request)


def _after_closing(closed_ns: int, person: CertifiedPerson | None) -> CertifiedPerson | None:
    """Keeps the note only if she has got a leaf with a later token."""
    is_back = person and person.signed_in_ns > closed_ns
    return replace(person, closed_ns=closed_ns) if person and is_back else None
