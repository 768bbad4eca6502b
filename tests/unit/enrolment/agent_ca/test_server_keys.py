"""From which servers a client agent learns the keys of its servers, and which it then accepts."""

import asyncio
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from proconsul.cluster import membership_file
from proconsul.cluster.client_view import digest_of
from proconsul.cluster.identity import Identity
from proconsul.domain.base import encode
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_rows import ListedMachine
from proconsul.domain.federation.server_names import URI_PREFIX
from proconsul.enrolment.agent_ca.server_keys import ServerKeys
from proconsul.net.stream import PeerInfo
from proconsul.net.tls_errors import TlsUnlistedError
from proconsul.pki.agent_listings import sign_listing
from proconsul.rpc.client.insecure import InsecureCaller
from proconsul.rpc.dialer import Destination
from proconsul.runtime.scope import TaskScope
from tests.support.trust_values import PRIMARY_SIGNER, UNKNOWN_SIGNER, machine, record, revocation

pytestmark = pytest.mark.virtual_time

OLD = machine("s1", "dc1")
SUCCESSOR = machine("s1", "dc1", key_id="key-new", enrolment_id="id-new")
OTHER = machine("s2", "dc1")
REVOKED = machine("s3", "dc1")
SAVED = record(OLD, OTHER, REVOKED, revocation(REVOKED))


def at(host: str) -> Destination:
    return Destination("dc1", "s1", (host, 8300))


def peer(server: ListedMachine, host: str = "x") -> PeerInfo:
    uri = f"{URI_PREFIX}dc1/server/{server.node}"
    return PeerInfo((host, 8300), uris=(uri,), key_id=server.key_id)


class Client:
    """A client that has saved `SAVED`. Its calls are answered from `hosts`, without a network."""

    def __init__(self, data_dir: Path) -> None:
        self.hosts: dict[str, tuple[ListedMachine, Membership]] = {}
        """The key that each host presents, and the list that it sends."""
        self.asked: list[str] = []
        self.data_dir = data_dir
        self._tls: Any = SimpleNamespace(servers=SimpleNamespace(), for_introductions=object)
        pool: Any = SimpleNamespace(refuse=lambda _check: None)
        membership_file.write(data_dir, SAVED)
        self.keys = ServerKeys(Identity("c", "id", "dc1", "dc1"), self._tls, pool, data_dir, "")

    async def call_with(self, _context: object, to: Destination, *_: object) -> Any:
        host = to.address[0]
        self.asked.append(host)
        if host not in self.hosts:
            raise TimeoutError
        server, view = self.hosts[host]
        return encode(view.encode()), peer(server, host)

    def accepts(self, server: ListedMachine, host: str = "x") -> bool:
        return self._tls.servers.refusal(peer(server, host)) is None

    async def follow_hints(self) -> None:
        async with TaskScope("hints") as scope:
            task = scope.spawn("hints", self.keys.hints.run())
            await asyncio.sleep(0.1)
            task.cancel()


@pytest.fixture
def client(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Client:
    made = Client(tmp_path)
    monkeypatch.setattr(InsecureCaller, "call_with", made.call_with)
    return made


async def test_a_new_server_is_believed_only_with_the_signature_of_a_known_signer(
    client: Client,
) -> None:
    client.hosts["x"] = SUCCESSOR, record(sign_listing(UNKNOWN_SIGNER, SUCCESSOR))
    with pytest.raises(TlsUnlistedError):
        await client.keys.fetch(at("x"))
    assert not client.accepts(SUCCESSOR)
    client.hosts["x"] = SUCCESSOR, record(sign_listing(PRIMARY_SIGNER, SUCCESSOR))
    await client.keys.fetch(at("x"))
    assert client.accepts(SUCCESSOR)
    assert SUCCESSOR.id in membership_file.read(client.data_dir).machines


async def test_a_revocation_also_removes_the_servers_that_the_revoked_one_has_named(
    client: Client,
) -> None:
    invented = machine("s4", "dc1")
    client.hosts["s1"] = OLD, SAVED.merged(record(invented))
    client.hosts["s2"] = OTHER, SAVED.merged(record(revocation(OLD)))
    await client.keys.fetch(at("s1"))
    assert client.accepts(invented)
    await client.keys.fetch(at("s2"))
    with pytest.raises(TlsUnlistedError):
        await client.keys.fetch(at("s1"))
    assert list(map(client.accepts, (OLD, invented, OTHER))) == [False, False, True]


async def test_a_client_asks_only_servers_with_an_unknown_key_or_an_unknown_list(
    client: Client,
) -> None:
    client.hosts = dict.fromkeys(("first", "same", "news"), (OTHER, SAVED))
    await client.keys.fetch(at("first"))
    client.keys.hints.add("same", at("same"), digest_of(SAVED))
    client.keys.hints.add("news", at("news"), "another digest")
    assert client.accepts(OLD, "listed")
    assert not client.accepts(REVOKED, "revoked")
    assert not client.accepts(SUCCESSOR, "unknown")
    await client.follow_hints()
    assert sorted(client.asked) == ["first", "news", "unknown"]


@pytest.mark.parametrize(
    ("claimant", "present", "is_revoked", "is_replaced"),
    [
        (SUCCESSOR, None, True, True),
        (SUCCESSOR, OLD, True, True),
        (SUCCESSOR, SUCCESSOR, True, False),
        (SUCCESSOR, None, False, False),
        (OTHER, None, True, False),
        (None, None, True, False),
    ],
)
async def test_a_server_is_displaced_only_by_a_successor_whose_key_it_lacks(
    client: Client,
    claimant: ListedMachine | None,
    present: ListedMachine | None,
    is_revoked: bool,
    is_replaced: bool,
) -> None:
    revocations = [revocation(OLD)] * is_revoked
    view = record(OLD, OTHER, sign_listing(PRIMARY_SIGNER, SUCCESSOR), *revocations)
    hosts = {"claimant": claimant, "present": present}
    client.hosts = {host: (server, view) for host, server in hosts.items() if server}
    assert await client.keys.is_replaced(at("present"), "claimant") == is_replaced
