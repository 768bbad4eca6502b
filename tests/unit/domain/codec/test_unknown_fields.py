"""Rows that a later version of Consul wrote lose nothing."""

from typing import Any

from hypothesis import given
from hypothesis import strategies as st

from proconsul.domain.acl.requests import ACLTokenBatchSetRequest
from proconsul.domain.acl.types import ACLLink, ACLToken
from proconsul.domain.codec.unknown_fields import decode_whole, each_with_unknown, encode_whole
from proconsul.wire import msgpack

LATER: dict[str, Any] = {
    "SecretID": "s",
    "Policies": [{"ID": "p"}, {"ID": "q", "Scope": "x"}],
    "Templates": [{"Name": "t"}],
    "Nothing": None,
}


def test_unknown_fields_join_their_struct_again() -> None:
    token, unknown = decode_whole(msgpack.pack(LATER), ACLToken)
    assert token.policies == [ACLLink("p"), ACLLink("q")]
    assert unknown == {b"Policies": [None, {b"Scope": b"x"}], b"Templates": [{b"Name": b"t"}]}
    again = msgpack.unpack(encode_whole(token, unknown))
    assert again[b"Policies"][1] == {b"ID": b"q", b"Name": b"", b"Scope": b"x"}
    assert again[b"Templates"] == [{b"Name": b"t"}]
    assert again[b"SecretID"] == b"s"


_later_names = st.sampled_from([b"Later", b"Newer"])
_values = st.recursive(
    st.integers(0, 9) | st.binary(max_size=2) | st.booleans(),
    lambda inner: st.lists(inner, max_size=2) | st.dictionaries(_later_names, inner, max_size=2),
    max_leaves=4,
)
_later = st.dictionaries(_later_names, _values)


@given(_later, _later, _later)
def test_nothing_is_lost_at_any_level(
    token: dict[bytes, Any], link: dict[bytes, Any], identity: dict[bytes, Any]
) -> None:
    whole = {
        b"SecretID": b"s",
        b"Policies": [{b"ID": b"p", b"Name": b"n"}, {b"ID": b"q", b"Name": b"", **link}],
        b"NodeIdentities": [{b"NodeName": b"n", b"Datacenter": b"d", **identity}],
        **token,
    }
    again = msgpack.unpack(encode_whole(*decode_whole(msgpack.pack(whole), ACLToken)))
    assert {key: again[key] for key in whole} == whole


def test_text_that_is_not_utf8_is_no_unknown_field() -> None:
    token, unknown = decode_whole(msgpack.pack({"SecretID": b"\xff"}), ACLToken)
    assert (token.secret_id, unknown) == ("\udcff", {})


def test_each_row_of_a_request_gets_its_own_unknown_fields() -> None:
    body = msgpack.pack({"Tokens": [{"SecretID": "old"}, LATER]})
    request, unknown = decode_whole(body, ACLTokenBatchSetRequest)
    (_, none), (_, some) = each_with_unknown(request.tokens, unknown, b"Tokens")
    assert none is None
    assert some is not None
    assert set(some) == {b"Policies", b"Templates"}
