"""The messages with which machines regain their tokens. No response contains a secret."""

from typing import override

from proconsul.domain.base import GoStruct
from proconsul.domain.options import QueryMeta, QueryOptions, WriteRequest

TOKENS_MAX = 1024
"""How many tokens a machine may have in its life. Their rows stay in the record for ever."""


class HeldToken(GoStruct, frozen=True):
    """A secret that a machine uses."""

    kind: str = ""
    secret: str = ""
    is_own: bool = False
    """False if it may be an operator's token, which is never created for a machine."""

    @override
    def __repr__(self) -> str:
        return f"HeldToken({self.kind})"


class TokenWatch(QueryOptions, frozen=True):
    """Asks whether tokens exist. Knowing their secrets is enough, as for reading them."""

    datacenter: str = ""
    held: tuple[HeldToken, ...] = ()


class MissingTokens(QueryMeta, frozen=True):
    kinds: tuple[str, ...] = ()


class ServiceSettings(GoStruct, frozen=True):
    """The options of `services add` that need a config entry. Empty ones change nothing."""

    name: str = ""
    id: str = ""
    protocol: str = ""
    choice: str = ""
    """`shared` or `separate`."""

    @property
    def has_options(self) -> bool:
        return bool(self.protocol or self.choice)


class TokenClaim(WriteRequest, frozen=True):
    """Asks the issuer to make secrets valid. It is signed with the key of `certificate`."""

    datacenter: str = ""
    held: tuple[HeldToken, ...] = ()
    retired: tuple[str, ...] = ()
    """The hashes of the secrets that the machine has replaced, in case the record has lost that."""
    certificate: str = ""
    signature: str = ""
    service: ServiceSettings | None = None
    """Set by `services add`. The primary then looks for the name in all catalogs."""


class ClaimResult(GoStruct, frozen=True):
    """A kind is in neither field if its secret is that of an operator's token."""

    machine: str
    accessors: dict[str, str]
    """The accessor IDs of the machine's valid tokens, by kind."""
    refused: tuple[str, ...]
    """The kinds whose secret will not become valid."""
    ungranted: tuple[str, ...] = ()
    """The services whose name the machine may not use."""
    objection: str | None = None
    """Why the settings of the service are refused. No token was created then."""


class LostTokens(WriteRequest, frozen=True):
    """The secrets of listed tokens that a secondary has, and the primary lacks."""

    datacenter: str = ""
    secrets: tuple[str, ...] = ()
