"""Consul's messages for `auto_config`, which are protobuf in a byte field (proto/private/pbautoconf).

Our clients use them only with Consul's servers, since they lack the node ID and `default_intention_policy`.
"""

from __future__ import annotations

from typing import Self

from msgspec.structs import asdict, astuple
from typing_extensions import override

from proconsul.domain.base import SelfMarshalled, encode, raw_bytes, view_of
from proconsul.domain.enrolment.auto_config import ClientSettings
from proconsul.domain.mesh.ca.types import SignedResponse
from proconsul.util.errors import WireError
from proconsul.wire.msgpack import unpack_text
from proconsul.wire.protobuf import ProtoReader, Schema, field, read_fields

_REQUEST_NUMBERS = (1, 2, 5, 6, 7)
_SCHEMA = Schema({
    "Response": ":Config ConnectCARoots:Roots IssuedCert:Leaf ManualCARoots",
    "Config": "2 primary_datacenter 5 :Acl 7 :Gossip :Tls",
    "Acl": "enabled policy_ttl role_ttl token_ttl down_policy default_policy enable_key_list_policy :Tokens",
    "Tokens": "5 agent_token",
    "Gossip": ":Encryption retry_join",
    "Encryption": "encrypt encrypt_verify_incoming encrypt_verify_outgoing",
    "Tls": "verify_outgoing verify_server_hostname 4 tls_min_version",
    "Roots": "ActiveRootID TrustDomain Roots:Root :Meta",
    "Meta": "Index",
    "Root": "ID Name SerialNumber SigningKeyID ExternalTrustDomain NotBefore:time NotAfter:time RootCert "
    "IntermediateCerts 12 Active 14 PrivateKeyType PrivateKeyBits :Indexes",
    "Leaf": "SerialNumber CertPEM 6 Agent AgentURI ValidAfter:time ValidBefore:time 11 :Indexes",
    "Indexes": "CreateIndex ModifyIndex",
})  # fmt: skip


class InitialRequest(SelfMarshalled, frozen=True, gc=False):
    datacenter: str = ""
    node: str = ""
    jwt: str = ""
    earlier_token: str = ""
    csr: str = ""

    @override
    def to_wire(self) -> bytes:
        return bytes(raw_bytes(b"".join(map(field, _REQUEST_NUMBERS, astuple(self)))))

    @classmethod
    @override
    def from_wire(cls, data: bytes | memoryview) -> Self:
        message = ProtoReader(bytes(view_of(data)))
        if message.string(4) or message.string(8) not in ("", "default"):
            raise WireError("Segments and partitions are a Consul Enterprise feature")
        return cls(*map(message.string, _REQUEST_NUMBERS))


class InitialResponse(SelfMarshalled, frozen=True, gc=False):
    settings: ClientSettings
    signed: SignedResponse | None = None
    """It is only sent. Our clients get their certificate from `AutoEncrypt.Sign`."""

    @override
    def to_wire(self) -> bytes:
        settings = self.settings
        tree = asdict(settings) | settings.acl | unpack_text(encode(self.signed or {}))
        tree |= {"retry_join": list(settings.retry_join), "verify_outgoing": True}
        return bytes(raw_bytes(_SCHEMA.encode("Response", tree)))

    @classmethod
    @override
    def from_wire(cls, data: bytes | memoryview) -> Self:
        config = ProtoReader(ProtoReader(bytes(view_of(data))).data(1))
        acl, gossip, tls = (ProtoReader(config.data(number)) for number in (5, 7, 8))
        encryption = ProtoReader(gossip.data(1))
        joins = (value for number, value in read_fields(config.data(7)) if number == 2)
        texts = {row.name: acl.string(row.number) for row in _SCHEMA.messages["Acl"][1:6]}
        settings = ClientSettings(
            primary_datacenter=config.string(2),
            retry_join=tuple(
                row.decode(errors="replace") for row in joins if isinstance(row, bytes)
            ),
            encrypt=encryption.string(1),
            encrypt_verify_incoming=bool(encryption.integer(2)),
            encrypt_verify_outgoing=bool(encryption.integer(3)),
            verify_server_hostname=bool(tls.integer(2)),
            tls_min_version=tls.string(4) or "tls12",
            acl={
                **texts,
                "enabled": bool(acl.integer(1)),
                "enable_key_list_policy": bool(acl.integer(7)),
            },
            default_intention_policy="",
            agent_token=ProtoReader(acl.data(8)).string(5),
        )
        return cls(settings)
