"""The peering token: base64 of JSON (`agent/structs/peering.go`, `agent/rpc/peering/validate.go`).

It comes from the other cluster, and its values reach the log, TLS and our gateways. So each one is checked.
"""

import re
from base64 import b64encode

import msgspec
from msgspec import field

from proconsul.domain.base import GoStruct
from proconsul.domain.catalog.types import Locality
from proconsul.domain.catalog.validate import is_uuid
from proconsul.domain.codec.json_view import json_struct
from proconsul.domain.errors import DomainError
from proconsul.domain.golang.json import to_json
from proconsul.domain.peering.imported_names import domain_of_servers
from proconsul.domain.peering.resources import ROOTS_MAX
from proconsul.util import gobase64
from proconsul.util.address import is_ip, is_resolvable
from proconsul.util.goquote import go_quote
from proconsul.util.refusal import Refusal

TOKEN_CHARS_MAX = 128 << 10
ADDRESSES_MAX = 256

_PEER_NAME = re.compile(r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?")
_ADDRESS = re.compile(r"(?:\[([0-9a-fA-F:.]{2,45})]|([\w.-]{1,253})):(\d{1,5})", re.ASCII)
_LABEL = re.compile(r"[\w-]{0,63}", re.ASCII)
_PLAIN = re.compile(r"[\w.:-]+", re.ASCII)
_SHOWN_CHARS_MAX = 128


class TokenRemote(GoStruct, frozen=True, gc=False):
    """Where the acceptor runs. Unlike in a peering's JSON, a missing locality is null."""

    partition: str = ""
    datacenter: str = ""
    locality: Locality | None = None


class PeeringToken(GoStruct, frozen=True, gc=False):
    """All that the dialer needs for its first connection."""

    roots: list[str] | None = field(default=None, name="CA")
    manual_server_addresses: list[str] | None = None
    server_addresses: list[str] | None = None
    server_name: str = ""
    peer_id: str = ""
    establishment_secret: str = ""
    remote: TokenRemote = TokenRemote()

    @property
    def trust_domain(self) -> str:
        """The domain in the server name, or "" if that is not valid."""
        return domain_of_servers(self.server_name)


def encode_token(token: PeeringToken) -> str:
    return b64encode(to_json(json_struct(token))).decode()


def decode_token(encoded: str) -> PeeringToken:
    """Returns a token that is valid, except that its roots are not parsed. Raises `DomainError`."""
    if len(encoded) > TOKEN_CHARS_MAX:
        raise DomainError(f"failed to decode token: it has more than {TOKEN_CHARS_MAX} characters")
    try:
        token = msgspec.json.decode(gobase64.decode(encoded), type=PeeringToken)
    except (ValueError, msgspec.DecodeError, RecursionError) as error:
        raise DomainError(f"failed to decode token: {error}") from None
    if problem := _token_problem(token):
        raise DomainError(problem.reason)
    return token


def _token_problem(token: PeeringToken) -> Refusal | None:
    addresses = (token.manual_server_addresses or []) + (token.server_addresses or [])
    place = token.remote.locality or Locality()
    problems = {
        "server addresses value is empty": not addresses,
        "server name value is empty": not token.server_name,
        "peer ID value is empty": not token.peer_id,
        "has no CA: peering needs TLS, so the peer has to set ports.grpc_tls": not token.roots,
        f"has more than {ROOTS_MAX} CA certificates": len(token.roots or ()) > ROOTS_MAX,
        "server name is not server.<datacenter>.peering.<trust domain>": not token.trust_domain,
        "peer ID is malformed": not is_uuid(token.peer_id),
        "secret is malformed": not is_uuid(token.establishment_secret),
        "datacenter is malformed": not _LABEL.fullmatch(token.remote.datacenter),
        "partition is malformed": not _LABEL.fullmatch(token.remote.partition),
        "locality is malformed": not all(
            len(name) <= _SHOWN_CHARS_MAX and name.isprintable()
            for name in (place.region, place.zone)
        ),
    }
    found = (
        Refusal(f"peering token {problem}") for problem, applies in problems.items() if applies
    )
    return addresses_problem(addresses) or next(found, None)


def addresses_problem(addresses: list[str]) -> Refusal | None:
    """Returns why the addresses are not a bounded list of `host:port`, or None."""
    if len(addresses) > ADDRESSES_MAX:
        return Refusal(f"a peering can have at most {ADDRESSES_MAX} server addresses")
    for address in addresses:
        ipv6, host, port = found.groups() if (found := _ADDRESS.fullmatch(address)) else ("", "", 0)
        if not (0 < int(port) < 65536 and (is_ip(ipv6) if ipv6 else is_resolvable(host))):
            return Refusal(f"{_shown(address)} is not a valid peering server address")
    return None


def name_problem(name: str) -> Refusal | None:
    """Returns why a peer cannot have this name, or None. The name becomes a label in DNS."""
    if _PEER_NAME.fullmatch(name):
        return None
    return Refusal(
        f"{_shown(name)} is not a valid peer name: a valid peering name must consist of lower case "
        "alphanumeric characters or '-', and must start and end with an alphanumeric character"
    )


def _shown(value: str) -> str:
    short = value[:_SHOWN_CHARS_MAX]
    return short if _PLAIN.fullmatch(short) else go_quote(short)
