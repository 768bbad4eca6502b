"""What a datacenter remembers of the leaves of people, and the messages of `people` commands.

See docs/design/certificates.md.
"""

from copy import replace
from typing import Annotated

from msgspec import Struct

from proconsul.compat.capabilities import Capability
from proconsul.domain.acl.ssh_access import SshAccess
from proconsul.domain.acl.types import ACLToken
from proconsul.domain.base import GoStruct
from proconsul.domain.options import QueryOptions, WriteRequest
from proconsul.domain.system_metadata import Record

CONFIRMATION_S = 10
"""How long a site has to confirm a removal. Her connections should be closed within 30 s, even if the
primary first has to wait this long for an earlier removal."""


class CertifiedPerson(Struct, frozen=True):
    """The leaves and tokens that one datacenter has issued to a person. It lasts until her removal."""

    name: str
    identities: tuple[str, ...] = ()
    """The folded names, or only `*` if there are too many."""
    auth_methods: tuple[str, ...] = ()
    signed_in_ns: int = 0
    """The latest creation time of the tokens that were issued here, or have got a leaf here."""
    closed_ns: int = 0
    """The last of her removals for which no connection remains to be closed, or 0."""
    expires_ns: Annotated[int, Capability.PERSON_EXPIRY] = 0
    """In the primary: when her last token expires, unless that is a sign-in's. Her access ends then."""
    roles: Annotated[tuple[str, ...], Capability.PERSON_ROLES] = ()
    """The names of that token's roles."""

    def with_token(self, token: ACLToken) -> CertifiedPerson:
        return replace(
            self,
            auth_methods=tuple(sorted({*self.auth_methods, token.auth_method} - {""})),
            signed_in_ns=max(self.signed_in_ns, token.created_ns),
        )


CERTIFIED_PEOPLE = Record("certified-person", CertifiedPerson)
"""By the person's name."""


class PersonSummary(GoStruct, frozen=True):
    """A person, as her tokens and the primary's leaves show her."""

    name: str = ""
    roles: tuple[str, ...] = ()
    active: int = 0
    """The number of her valid tokens."""
    last_sign_in: str = ""
    """When her newest known token was created, in RFC 3339."""
    auth_methods: tuple[str, ...] = ()
    identities: tuple[str, ...] = ()
    """The names for which the primary has signed her leaves. Other datacenters may know more."""
    expired: bool = False
    """True if her last token has expired. `roles` are then those that a renewal gives her."""
    ssh: SshAccess | None = None
    """Her SSH access, which has an expiry of its own."""


class PersonList(GoStruct, frozen=True):
    """The response of `People.List`."""

    people: tuple[PersonSummary, ...] = ()


class AddPersonRequest(WriteRequest, frozen=True):
    """The request of `People.Add`."""

    datacenter: str = ""
    name: str = ""
    """A dry run without a name checks only the identities of the roles."""
    roles: tuple[str, ...] = ()
    """Without any, she keeps her roles."""
    ttl_ns: int = 0
    as_service: bool = False
    """True if she may dial under the name of a registered service."""
    dry_run: bool = False


class PersonAddition(GoStruct, frozen=True):
    """What `People.Add` has done, or would do."""

    roles: tuple[str, ...] = ()
    keeps_roles: bool = False
    """True if the request named no roles, and these are her earlier ones."""
    ended_tokens: int = 0
    """How many earlier tokens end, because one of them has other permissions."""
    token: ACLToken | None = None
    """The new token. A dry run has none."""
    ssh: SshAccess | None = None
    """Her SSH access before the request."""
    ends_ssh: bool = False
    """True if that ends, because the new roles may not dial as its identity."""


class IdentityRequest(WriteRequest, frozen=True):
    """The request of `People.Restrict`."""

    datacenter: str = ""
    identities: tuple[str, ...] = ()
    only_new: bool = False
    """True to leave out the identities that have a role already, and the names of services."""
    undo: bool = False


class IdentityReport(GoStruct, frozen=True):
    """The state after `People.Restrict`."""

    restricted: tuple[str, ...] = ()
    """Those of the requested identities that `*` does not admit."""
    outdated: tuple[str, ...] = ()
    """The datacenters with older servers, whose proxies admit them all the same."""


class RemovePersonRequest(WriteRequest, frozen=True):
    """The request of `People.Remove`."""

    datacenter: str = ""
    name: str = ""
    keep_connections: bool = False
    dry_run: bool = False


class PersonRemovalReport(GoStruct, frozen=True):
    """What a removal has done, or would do."""

    person: PersonSummary = PersonSummary()
    """The person before the removal. She has no `last_sign_in` if the primary knew nothing of her."""
    providers: tuple[str, ...] = ()
    """The auth methods with which she may be able to sign in again."""
    outdated: tuple[str, ...] = ()
    """The datacenters with servers that do not enforce the removal."""
    known: bool = False
    """False if no site has reported that it knows the name, now or at an earlier removal."""
    unanswered: tuple[str, ...] = ()
    """For an unknown name: the datacenters that did not say whether they know it."""
    similar: tuple[str, ...] = ()
    """If the primary does not list her: the listed people who may have been meant."""


class CertifiedRequest(QueryOptions, frozen=True):
    """The request of `People.Certified`, about the person who was removed at `at_ns`."""

    datacenter: str = ""
    name: str = ""
    at_ns: int = 0


class CertifiedIdentities(GoStruct, frozen=True):
    """The identities for which a datacenter may have signed leaves of a removed person."""

    identities: tuple[str, ...] = ()
    is_final: bool = False
    """True if it knows of the removal, and therefore signs no more for her earlier tokens."""
    is_known: bool | None = None
    """Whether it has issued her a token or a leaf since her last removal. None if it does not say."""
