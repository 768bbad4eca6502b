"""Replaces the credentials in a request that enters or leaves a branch.

Fields are recognised by their names, at any depth, so that a new method is covered without a declaration.
A field named `token` is translated. Any other credential stops a request to a branch, unless it is listed.
"""

import re
from collections.abc import Callable
from functools import cache
from typing import Any, NamedTuple

from msgspec import Struct
from msgspec.structs import asdict, replace

from proconsul.domain.acl import requests as r
from proconsul.domain.acl.legacy import ACL
from proconsul.domain.acl.types import ID_ACCESSOR, ACLToken
from proconsul.domain.errors import PermissionDeniedError
from proconsul.domain.operator.types import KeyringRequest
from proconsul.domain.peering.requests import EstablishRequest

_CREDENTIAL = re.compile(
    r"(^|_)(token|secret|password|jwt|acl|(private|signing|gossip)_key)(s|_id)?$"
)
_OTHER_CREDENTIALS = {(KeyringRequest, "key"), (ACL, "id")}
FOR_THE_BRANCH = {
    (ACLToken, "secret_id"),
    (EstablishRequest, "peering_token"),
    (r.ACLTokenGetRequest, "token_id"),
    (r.ACLTokenDeleteRequest, "token_id"),
}
"""Accessors, and credentials that are made for the branch. They pass, unless they are a token's secret."""


class TokenTranslation(NamedTuple):
    """What becomes of the credentials on the way to one datacenter."""

    branch: str
    """The destination if it is a branch, or "" for a full member."""
    token: Callable[[str], str]
    """Returns the replacement of a token's secret. It may raise `PermissionDeniedError`."""
    is_secret: Callable[[str], bool]
    """Returns True for the secret of a token in this datacenter."""


def translated(value: Any, translation: TokenTranslation) -> Any:
    """Returns a request, or a part of one, as it may be sent. Raises `PermissionDeniedError`."""
    if isinstance(value, list | tuple):
        return [translated(item, translation) for item in value]
    if isinstance(value, dict):
        return {key: translated(item, translation) for key, item in value.items()}
    if not isinstance(value, Struct):
        return value
    changes = {}
    for name, field in asdict(value).items():
        if not field:
            continue
        if isinstance(field, str) and _is_token(value, name):
            changes[name] = translation.token(field)
            continue
        if translation.branch and not isinstance(field, Struct | int):
            _check(type(value), name, field, translation)
        changes[name] = translated(field, translation)
    return replace(value, **changes)


def _is_token(struct: Struct, name: str) -> bool:
    if isinstance(struct, r.ACLTokenGetRequest) and name == "token_id":
        return struct.token_id_type != ID_ACCESSOR
    return name in ("token", "acl")


def _check(owner: type, name: str, value: Any, translation: TokenTranslation) -> None:
    if not _is_credential(owner, name):
        return
    if (owner, name) not in FOR_THE_BRANCH or translation.is_secret(value):
        raise PermissionDeniedError(
            f"{translation.branch} is a branch, and could use the {name} of this request elsewhere:"
            " run this in the branch, with a credential that works only there"
        )


@cache
def _is_credential(owner: type, name: str) -> bool:
    return bool(_CREDENTIAL.search(name)) or (owner, name) in _OTHER_CREDENTIALS
