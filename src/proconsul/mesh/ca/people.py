"""Marks and shortens the leaves of people, and closes their connections after a removal.

Each datacenter notes the identities for which it signs. So neither a sign-in nor a leaf sends anything to
other sites, and the note is still there after the person has logged out. After a removal, the primary
asks for it (`federation.membership.removed_people`).

A person's leaf expires within an hour, or with her token. The signer refuses her if there is no managed CA,
if the root forbids markers, or if its datacenter has a server that knows no people. A server of Consul
excludes nobody, and gives an ordinary leaf to a person with `service:write`. The serial number has 32 bits of
the marker, for `/v1/agent/connect/authorize`.

A datacenter's note of her identities outlasts a restore, but a promotion does not carry it along. If the site
that has signed for her has lost its state, her connections stay open. If that site was removed or confined
before her removal, only those that pass no gateway stay open. `intention disconnect` closes them. An expiry
closes nothing in a site where she has had more identities than its note can list, and the leader logs that.

See docs/design/certificates.md.
"""

import logging
from copy import replace
from functools import partial

from proconsul.acl.resolver import TokenResolver
from proconsul.compat.capabilities import Capability
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.acl.people import person_of
from proconsul.domain.acl.types import ACLToken
from proconsul.domain.errors import AclNotFoundError, DomainError, PermissionDeniedError
from proconsul.domain.federation.removed_people import (
    PersonRemoval,
    closed_identities,
    ssh_access_of,
)
from proconsul.domain.mesh.ca.anchors import RemovedPerson
from proconsul.domain.mesh.ca.people import (
    CERTIFIED_PEOPLE,
    CertifiedIdentities,
    CertifiedPerson,
    CertifiedRequest,
)
from proconsul.domain.mesh.intentions.types import WILDCARD
from proconsul.mesh.ca.anchors import AnchorView
from proconsul.mesh.ca.requesters import with_certified_name
from proconsul.mesh.ca.signing import PersonalLimits
from proconsul.rpc.blocking import next_change
from proconsul.rpc.table import Call
from proconsul.server.acl.entrances import require_admitted
from proconsul.server.context import ServerContext

log = logging.getLogger("proconsul.connect.ca")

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
        removals = self._check_removals(token)
        await self._note(name, identity, removals, token)
        # While the note was written, we may have confirmed a removal without this identity.
        self._check_removals(token)
        ends_ns = context.unix_ns() + LEAF_LIFE_NS
        return PersonalLimits(removals.marker, min(ends_ns, token.expires_ns or ends_ns))

    async def record_entrant(self, name: str, identity: str) -> PersonalLimits:
        """Like `record`, for the leaf that an SSH entrance requests for a person."""
        context = self._context
        # The marker is read first. If she is removed and added again meanwhile, it is the excluded one.
        removals = self._anchors.query().value.removals_of(name)
        await require_admitted(context, name, identity)
        await self._note(name, identity, removals)
        # While the note was written, we may have confirmed a removal without this identity.
        access = await require_admitted(context, name, identity)
        ends_ns = min(context.unix_ns() + LEAF_LIFE_NS, access.until_s * 10**9)
        return PersonalLimits(removals.marker, ends_ns)

    async def _note(
        self, name: str, identity: str, removals: RemovedPerson, token: ACLToken | None = None
    ) -> None:
        def extended(earlier: CertifiedPerson | None) -> CertifiedPerson:
            known = earlier or CertifiedPerson(name, closed_ns=removals.closed_ns)
            identities = with_certified_name(identity, known.identities)
            return replace(known.with_token(token) if token else known, identities=identities)

        await self._context.update_record(CERTIFIED_PEOPLE, extended, name)

    def _check_removals(self, token: ACLToken) -> RemovedPerson:
        """Returns the removals of a token's owner. Raises `PermissionDeniedError` if one has ended it."""
        name = person_of(token)
        removals = self._anchors.query().value.removals_of(name)
        if removals.times_ns and token.created_ns <= removals.latest_ns:
            raise PermissionDeniedError(f"{name} was removed: see `proconsul people list`")
        return removals

    async def certified(self, request: CertifiedRequest, _call: Call) -> CertifiedIdentities:
        """Returns the identities of a removed person, from her note or from the cutoffs that replace it."""
        context = self._context
        await context.consistent_read()
        note = context.store.metadata.get(CERTIFIED_PEOPLE, request.name).value
        if self._anchors.query().value.removals_of(request.name).latest_ns < request.at_ns:
            return CertifiedIdentities(is_known=note is not None)
        removal = PersonRemoval(request.name, request.at_ns)
        identities = closed_identities(context.membership.refresh(), removal, context.datacenter)
        if note and note.closed_ns < request.at_ns:
            identities.update(note.identities)
        return CertifiedIdentities(tuple(sorted(identities)), is_final=True)

    async def close_removed_forever(self) -> None:
        """Commits a cutoff for each identity of each removed person, which closes its open connections.

        The cutoffs of a branch count only inside it, because it must not close the connections of other
        sites' services.
        """
        context = self._context
        while True:
            watch = context.store.metadata.version().watch
            for person in context.store.metadata.all(CERTIFIED_PEOPLE).value:
                removals = self._anchors.query().value.removals_of(person.name)
                if (closed_ns := removals.closed_ns) > person.closed_ns:
                    removal = PersonRemoval(person.name, closed_ns)
                    cutoffs = map(removal.cutoff_of_service, _closable(person, removals))
                    await context.membership.commit(*cutoffs)
                    settle = partial(self._settled, closed_ns)
                    await context.update_record(CERTIFIED_PEOPLE, settle, person.name)
            await next_change([watch])

    def _settled(self, closed_ns: int, note: CertifiedPerson | None) -> CertifiedPerson | None:
        """If she has SSH keys, an entrance may have got a leaf since the removal, so her note stays."""
        if note and ssh_access_of(self._context.membership.refresh(), note.name):
            return replace(note, closed_ns=closed_ns)
        return _after_closing(closed_ns, note)


def _closable(person: CertifiedPerson, removals: RemovedPerson) -> tuple[str, ...]:
    """Returns the identities whose connections are to be closed. An expiry never closes those of all."""
    if removals.has_expired and WILDCARD in person.identities:
        log.warning(
            "a person whose token has expired had too many identities to list, so the connections stay"
            " open. Close them with `proconsul intention disconnect`: name=%s",
            person.name,
        )
        return ()
    return person.identities


def _after_closing(closed_ns: int, person: CertifiedPerson | None) -> CertifiedPerson | None:
    """Keeps the note only if she has got a leaf with a later token."""
    is_back = person and person.signed_in_ns > closed_ns
    return replace(person, closed_ns=closed_ns) if person and is_back else None
