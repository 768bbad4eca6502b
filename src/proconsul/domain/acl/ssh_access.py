"""Who may come in by an SSH entrance, and the messages about that (docs/design/certificates.md)."""

from enum import StrEnum

from proconsul.domain.acl.people import person_of
from proconsul.domain.acl.ready_roles import may_dial
from proconsul.domain.acl.types import ACLToken
from proconsul.domain.base import GoStruct
from proconsul.domain.options import QueryMeta, WriteRequest

PEOPLE_MAX = 1000
"""Each entrance gets the whole list after every change."""
DEFAULT_LIFE_S = 90 * 24 * 3600


class SshAccess(GoStruct, frozen=True):
    """A person as the entrances know her. Times are in Unix seconds."""

    name: str = ""
    keys: tuple[str, ...] = ()
    """Each is `TYPE BASE64`."""
    identity: str = ""
    """The name as which the entrances call for her."""
    expires_s: int = 0
    auth_method: str = ""
    """If set, she also needs a valid sign-in with it."""
    signed_in_until_s: int = 0
    """When her last sign-in expires, or 0 if she has none. Only the roster has it."""

    @property
    def until_s(self) -> int:
        """The end of her present permission to call."""
        return min(self.expires_s, self.signed_in_until_s) if self.auth_method else self.expires_s

    def has_expired(self, now_s: float) -> bool:
        return self.expires_s <= now_s

    def needs_sign_in(self, now_s: float) -> bool:
        return bool(self.auth_method) and self.signed_in_until_s <= now_s


def counts_as_sign_in(access: SshAccess, token: ACLToken) -> bool:
    """Returns True if a token is from her sign-in with her auth method, and may dial as her identity.

    The role is required so that the provider's groups decide, by the binding rules. The token's links must
    have their names. The caller checks its expiry and its revocation.
    """
    return (
        person_of(token) == access.name
        and token.auth_method == access.auth_method != ""
        and may_dial([link.name for link in token.roles or ()], access.identity)
    )


class EntranceRoster(QueryMeta, frozen=True):
    """The response of `Entrance.People`. It includes expired people, since time passes without a write."""

    datacenter: str = ""
    people: tuple[SshAccess, ...] = ()


class SshChange(GoStruct, frozen=True, forbid_unknown_fields=True):
    """A change of a person's SSH access. She keeps each setting that is left empty."""

    name: str = ""
    keys: tuple[str, ...] = ()
    """They replace all her keys. Each string may be a whole file."""
    identity: str = ""
    expires_s: int = 0
    auth_method: str = ""
    no_sign_in: bool = False
    """True to remove her `auth_method`."""
    as_service: bool = False
    """True if her identity may be the name of a registered service."""
    granted_s: int = 0
    """For the takeover of an account from that time. It yields to her keys, and to a later removal."""


class SshChangeRequest(WriteRequest, frozen=True):
    """The request of `People.SetSshAccess`."""

    datacenter: str = ""
    change: SshChange = SshChange()
    dry_run: bool = False


class SshOutcome(StrEnum):
    """Only a takeover can have another outcome than `STORED`, and then changes nothing."""

    STORED = "stored"
    REMOVED = "removed"
    HAS_KEYS = "has-keys"


class SshChangeReport(GoStruct, frozen=True):
    """What `People.SetSshAccess` has done, or would do."""

    outcome: str = ""
    """An `SshOutcome`."""
    access: SshAccess = SshAccess()
    """It is empty with `REMOVED`."""
    earlier: SshAccess | None = None
    ended_tokens: int = 0
    """How many of her tokens end, because her identity changes."""
    kept_tokens: int = 0
    """How many valid tokens she keeps, other than sign-ins. They work without a key."""
    entrances: tuple[str, ...] = ()
    """The machines that have the role, as `DATACENTER/NODE`."""
