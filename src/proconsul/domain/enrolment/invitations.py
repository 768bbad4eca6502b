"""Invitations: the line that an operator passes on, the record that the primary keeps, and their RPCs.

docs/design/certificates.md has the threat model. The line follows kubeadm's bootstrap tokens:
a secret and a hash of the CA.

The line has 256 random bits, the hashes of the trusted roots, addresses, and a CRC against copying mistakes.
A whole root would make it several times as long. Servers trust nothing in it but the secret, and store only
the hash of that. An invitation's ID is a prefix of the hash.

Invitations are not replicated, and a promotion voids them. After a forced one, a lost revocation or use would
reopen an invitation. If every copy of the membership record is lost, so are the uses and revocations since
the snapshot.
"""

import base64
import hashlib
import re
import zlib
from typing import Annotated, Self, override

import msgspec

from proconsul.compat.capabilities import Capability
from proconsul.domain.base import GoStruct
from proconsul.domain.enrolment import syntax
from proconsul.domain.enrolment.declarations import ServiceDeclaration
from proconsul.domain.enrolment.grants import check_grantable, check_names
from proconsul.domain.enrolment.machines import CLIENT, NODE_NAME, ROLES, Applicant, Machine
from proconsul.domain.errors import DomainError
from proconsul.domain.fields import Tag
from proconsul.domain.options import WriteRequest
from proconsul.util.address import Address

LINE_PREFIX = "proconsul1_"
_WRAPPING = re.compile(r"(?m)^[> \t]+|=\r?\n|[\s\u00ad\u200b]")
"""The marks of a quoted reply, soft line breaks, and white space."""
ID_CHARS = 12
HOUR_NS = 3600 * 10**9
USES_MAX = 500
"""Each use rewrites the record, which lists all uses."""
SERVERS_MAX = 9
TTL_HOURS_MAX = 720
RETIRE_MINUTES_MIN = 10
"""A reboot, or the time between an enrolment and the first start, must not retire a machine."""
OPEN = "open"
USED = "used"
EXPIRED = "expired"
REVOKED = "revoked"
VOID = "void"
BRANCH = "branch"
FULL = "full"
_TRUSTED_WITH = {
    BRANCH: "It is a branch: it gets only its own secrets, and can harm only itself.",
    FULL: "It is a full member: its servers are trusted with all secrets of the federation,"
    " including the management token.",
}


def describe_site(datacenter: str, trust: str, *, is_new: bool) -> str:
    """Says whether an invited datacenter is new, and what it is trusted with."""
    return (
        f"{datacenter} is {'a new' if is_new else 'an existing'} datacenter. {_TRUSTED_WITH[trust]}"
    )


class InvitationLine(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True):
    """The content of the line. Only `secret` gives access, and servers trust no other field."""

    secret: str
    pins: tuple[bytes, ...]
    """The SHA-256 hashes of the root certificates that were trusted when the invitation was created."""
    datacenter: str
    domain: str
    roles: tuple[str, ...]
    primary_datacenter: str
    """The datacenter that has made the invitation: the primary, or a branch for itself."""
    gateways: tuple[Address, ...]
    """The WAN addresses of the primary's gateways."""
    servers: tuple[Address, ...]
    """The LAN addresses of the servers of `datacenter`."""
    node: str = ""
    """The name of the machine that it replaces."""

    def encode(self) -> str:
        """Returns the line, which needs no quotes in a shell."""
        packed = msgspec.msgpack.encode(self)
        checked = packed + zlib.crc32(packed).to_bytes(4)
        return LINE_PREFIX + base64.urlsafe_b64encode(checked).decode().rstrip("=")

    @classmethod
    def parse(cls, text: str) -> Self:
        """Decodes a line, which an e-mail may have wrapped. Raises `DomainError`, without the line."""
        text = _WRAPPING.sub("", text)
        try:
            checked = base64.urlsafe_b64decode(text.removeprefix(LINE_PREFIX) + "==")
            line = msgspec.msgpack.decode(checked[:-4], type=cls)
        except ValueError, msgspec.DecodeError, RecursionError:
            line = None
        if line is None or line.encode() != text:
            raise DomainError(
                "the invitation is damaged or incomplete: copy the whole line that"
                f" `proconsul federation invite` printed, which begins with {LINE_PREFIX}"
            )
        fields = {
            "datacenter": syntax.is_datacenter(line.datacenter),
            "domain": syntax.is_dns_name(line.domain),
            "role": set(line.roles) <= set(ROLES),
            "node": not line.node or bool(NODE_NAME.fullmatch(line.node)),
            "primary datacenter": syntax.is_datacenter(line.primary_datacenter),
            "address": all(map(syntax.is_address, (*line.gateways, *line.servers))),
        }
        syntax.require_valid("the invitation", fields)
        return line

    @override
    def __repr__(self) -> str:
        return f"InvitationLine(id={hash_secret(self.secret)[:ID_CHARS]})"


def hash_secret(secret: str) -> str:
    """Returns the stored form of a secret. Secrets have 256 random bits, so they need no slow hash."""
    return hashlib.sha256(secret.encode(errors="replace")).hexdigest()


class Predecessor(msgspec.Struct, frozen=True):
    """The machine that an invitation replaces. The first fields are those of its `ListedMachine`."""

    datacenter: str
    node: str
    key_id: str
    enrolment_id: str
    enrolled_s: int
    roles: tuple[str, ...]
    grants: tuple[str, ...]
    """Its names when the invitation was created. The operator has seen these, so no later one is carried."""
    services: tuple[ServiceDeclaration, ...]
    """Its declarations at that time, which the operator has seen, too."""
    has_ended: bool
    """False if it was still a member then."""
    device_networks: Annotated[tuple[str, ...], Capability.DEVICES] = ()
    """Those in which it served declared devices at that time."""


class Invitation(msgspec.Struct, frozen=True):
    """An invitation as the primary stores it."""

    secret_hash: str
    datacenter: str
    roles: tuple[str, ...]
    uses_max: int
    servers: int
    """The number of servers with which the datacenter starts; 0 if it has started already."""
    expires_ns: int
    pins: tuple[bytes, ...]
    epoch: int
    """Of the primary that created it."""
    is_revoked: bool = False
    """The leader copies it into the membership record, where no restore undoes it."""
    uses: tuple[Machine, ...] = ()
    """A restore may lose some, but the membership record still names the invitation of each machine."""
    incarnation: Annotated[int, Capability.MEMBERSHIP] = 0
    """The incarnation of `datacenter` for which the invitation was made."""
    services: Annotated[tuple[str, ...], Capability.GRANTS] = ()
    """The names that each of its machines is granted."""
    retire_after_s: Annotated[int, Capability.PRUNING] = 0
    """The absence after which each of its new machines is retired; 0 for never."""
    replaces: Annotated[Predecessor | None, Capability.DECLARATIONS] = None
    device_networks: Annotated[tuple[str, ...], Capability.DEVICES] = ()
    """Those in which each of its machines serves the declared devices."""

    @property
    def id(self) -> str:
        return self.secret_hash[:ID_CHARS]


class InvitationSummary(GoStruct, frozen=True, gc=False):
    """An invitation as operators see it."""

    id: str
    datacenter: str
    roles: tuple[str, ...]
    uses: int
    servers: int
    nodes: tuple[str, ...]
    expires: str
    """In RFC 3339."""
    status: str
    services: tuple[str, ...] = ()
    replaces: str = ""
    refusal: str = ""
    """The name of a machine that was refused with it in the last ten minutes, and the reason."""
    device_networks: tuple[str, ...] = ()


class CreatedInvitation(InvitationSummary, frozen=True, gc=False):
    """The only response of the HTTP API that has the secret line."""

    line: str = ""
    warnings: tuple[str, ...] = ()
    new: bool = False
    """True if no machine has joined the datacenter yet."""
    trust: str = ""
    """`branch` or `full`."""
    description: str = ""
    """The same two facts as sentences for the operator."""
    declared: tuple[ServiceDeclaration, ...] = ()
    """The services of the machine that it replaces."""


class InviteRequest(WriteRequest, frozen=True, gc=False):
    """Creates an invitation to the datacenter `target`. Unset fields get their defaults."""

    datacenter: str = ""
    target: str = ""
    roles: tuple[str, ...] = ()
    uses: int | None = None
    servers: int | None = None
    ttl_ns: int | None = None
    services: tuple[str, ...] = ()
    spoke: Annotated[bool, Capability.RELAYS] = False
    """Also declares `target` a spoke."""
    branch: Annotated[bool, Capability.BRANCHES] = False
    """Also declares `target` a branch, which is a confined spoke."""
    full: Annotated[bool, Capability.BRANCHES] = False
    """Declares a new or removed `target` a full member."""
    outbound_only: Annotated[bool, Capability.REACHABILITY] = False
    """Also declares `target` a spoke that accepts no connections."""
    often_offline: Annotated[bool, Capability.REACHABILITY] = False
    """Also declares that the absence of `target` is no fault."""
    retire_after_ns: Annotated[int | None, Capability.PRUNING] = None
    replaces: Annotated[str, Capability.DECLARATIONS, Tag.DROPPABLE] = ""
    """The name of a machine of `target`, whose roles and grants the invitation takes over."""
    device_networks: Annotated[tuple[str, ...], Capability.DEVICES, Tag.DROPPABLE] = ()

    def validate(self) -> None:
        """Raises `DomainError` for a value that no invitation may have."""
        if not re.fullmatch(r"[a-z0-9_-]{1,63}", self.target):
            raise DomainError(
                "the datacenter needs a name of 1 to 63 lower-case letters, digits, - and _"
            )
        if not set(self.roles) <= set(ROLES):
            raise DomainError(f"each role must be one of {', '.join(ROLES)}")
        if self.uses is not None and not 0 < self.uses <= USES_MAX:
            raise DomainError(f"the number of uses must be between 1 and {USES_MAX}")
        if self.servers is not None and not 0 < self.servers <= SERVERS_MAX:
            raise DomainError(f"the number of servers must be between 1 and {SERVERS_MAX}")
        if self.ttl_ns is not None and not 0 < self.ttl_ns <= TTL_HOURS_MAX * HOUR_NS:
            raise DomainError(f"the lifetime must be positive, and at most {TTL_HOURS_MAX}h")
        check_names(self.services)
        check_grantable(self.services)
        if self.replaces and not NODE_NAME.fullmatch(self.replaces):
            raise DomainError("name the machine to replace in lower case, without its datacenter")
        if self.replaces and self.uses not in (None, 1):
            raise DomainError("a machine has only one successor: leave the number of uses out")
        if self.retire_after_ns is None:
            return
        if set(self.roles) != {CLIENT}:
            raise DomainError(
                "only clients are retired after an absence: give only the role client"
            )
        if self.retire_after_ns < RETIRE_MINUTES_MIN * 60 * 10**9:
            raise DomainError(
                f"the absence before a retirement must be at least {RETIRE_MINUTES_MIN}m"
            )


class InviteResponse(GoStruct, frozen=True, gc=False):
    invitation: InvitationSummary
    line: str
    warnings: tuple[str, ...] = ()
    new: bool = False
    trust: str = ""
    declared: tuple[ServiceDeclaration, ...] = ()


class InvitationList(GoStruct, frozen=True, gc=False):
    invitations: tuple[InvitationSummary, ...] = ()


class RevokeInvitationRequest(WriteRequest, frozen=True, gc=False):
    datacenter: str = ""
    id: str = ""


class RedeemRequest(GoStruct, frozen=True, gc=False):
    """Enrols a machine. The invitation decides in which datacenter; `datacenter` only routes the call."""

    secret: str = ""
    applicant: Applicant = Applicant()
    datacenter: str = ""
