"""No credential is in the bytes that a server sends to a branch."""

import re
from contextlib import suppress
from copy import replace
from typing import Any

import msgpack
import pytest

from proconsul.domain.acl.legacy import ACL
from proconsul.domain.acl.requests import ACLRequest, ACLTokenGetRequest, ACLTokenSetRequest
from proconsul.domain.acl.types import ACLToken
from proconsul.domain.base import encode
from proconsul.domain.errors import PermissionDeniedError, UnknownMethodError
from proconsul.domain.mesh.config_entries.forms import make
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.domain.mesh.config_entries.transaction import EntryTransaction
from proconsul.rpc.methods import METHODS
from proconsul.rpc.to_branch.link import BranchLink
from proconsul.rpc.to_branch.requests import TokenTranslation, translated
from tests.support.filled_structs import filled

SECRET = "real-secret"
TO_BRANCH = TokenTranslation("shop", lambda _: "derived", SECRET.__eq__)
SUSPICIOUS = re.compile(r"(token|secret|passw|jwt|key|acl|cred|bearer|proof)\w*$|acl\.id$")
NO_CREDENTIALS = {
    "ACLTokenGetRequest.token_id_type",
    "ACLAuthMethodSetRequest.auth_method.token_locality",
    "ACLAuthMethodSetRequest.auth_method.token_name_format",
    "CARequest.roots.private_key_type",
    "DeclareRequest.row.key_id",
    "DeliveryRequest.delivery.pages.rows.key_fingerprint",
    "HistoryCopyRequest.connections.digests.key",
    "HistoryCopyRequest.connections.pages.rows.key_fingerprint",
    "InheritedKeysRequest.keys",
    "KVSRequest.dir_ent.key",
    "KeyRequest.key",
    "SharingRequest.key",
    "TxnRequest.ops.kv.dir_ent.key",
    "TxnReadRequest.ops.kv.dir_ent.key",
    "RevokeRequest.key",
    "SshChangeRequest.change.keys",
}
"""These have suspicious names and do pass, which also shows that the test sees a leak."""


class Sent(Exception):
    """Ends a call with the bytes that would have left."""


async def _sent(method: str, body: bytes) -> bytes:
    def transmit(data: bytes, _meter: object) -> Any:
        raise Sent(data)

    with pytest.raises(Sent) as caught:
        await BranchLink().call(TO_BRANCH, method, body, transmit)
    return caught.value.args[0]


def _with_secret(type_: Any, wanted: str) -> bytes:
    request = filled(type_, lambda path: SECRET if path == wanted else "")
    if type_ is ConfigEntryRequest:
        request = replace(request, entry=make("service-defaults", "web"))
    if type_ is EntryTransaction:
        request = replace(request, changes=())
    return encode(request)


def _paths(type_: Any) -> list[str]:
    paths = []
    filled(type_, lambda path: paths.append(path) or "")
    return paths


async def test_no_credential_of_any_method_is_sent_to_a_branch() -> None:
    passed = set()
    for type_, name in {method.request: name for name, method in METHODS.items()}.items():
        for path in filter(SUSPICIOUS.search, _paths(type_)):
            body = _with_secret(type_, path)
            assert SECRET.encode() in body, (name, path)
            if path == "token":
                assert b"derived" in await _sent(name, body), name
            with suppress(PermissionDeniedError):
                if SECRET.encode() in await _sent(name, body):
                    passed.add(f"{type_.__name__}.{path}")
    assert passed == NO_CREDENTIALS


async def test_unknown_and_repeated_fields_are_not_sent() -> None:
    pairs = [(name, SECRET) for name in ("Token", "Token", "token", "LaterToken")]
    assert SECRET.encode() not in await _sent("KVS.Get", msgpack.Packer().pack_map_pairs(pairs))


async def test_an_unknown_method_is_not_sent() -> None:
    with pytest.raises(UnknownMethodError):
        await _sent("Later.Method", b"\x80")


async def test_the_new_secret_of_a_local_token_is_sent() -> None:
    request = ACLTokenSetRequest(acl_token=ACLToken(secret_id="for-the-shop", local=True))
    assert b"for-the-shop" in await _sent("ACL.TokenSet", encode(request))


def test_a_request_from_a_branch_to_a_full_member_keeps_its_other_credentials() -> None:
    request = ACLTokenSetRequest(token=SECRET, acl_token=ACLToken(secret_id=SECRET))
    sent = translated(request, TO_BRANCH._replace(branch=""))
    assert sent == replace(request, token="derived")


@pytest.mark.parametrize(("id_type", "sent"), [("secret", "derived"), ("accessor", "id")])
def test_a_token_that_is_read_by_its_secret_is_translated(id_type: str, sent: str) -> None:
    request = ACLTokenGetRequest(token_id="id", token_id_type=id_type)
    assert translated(request, TO_BRANCH).token_id == sent


def test_a_legacy_token_within_a_request_is_refused_rather_than_replaced() -> None:
    with pytest.raises(PermissionDeniedError, match="could use the id"):
        translated(ACLRequest(acl=ACL(id=SECRET)), TO_BRANCH)
