"""Which servers count when a leader checks the capabilities for a command (docs/design/compatibility.md)."""

import random
from types import SimpleNamespace
from typing import Any

import pytest

from proconsul.cluster.identity import Identity
from proconsul.cluster.router import AREA_LAN, AREA_WAN, Router
from proconsul.cluster.server_meta import parse_server
from proconsul.compat import releases
from proconsul.compat.capabilities import Capability
from proconsul.compat.releases import THIS_BUILD
from proconsul.domain.acl.types import ACLToken
from proconsul.domain.log.guard import encode_guard
from proconsul.domain.log.messages import MessageType, encode_command
from proconsul.domain.mesh.config_entries.directories import Checkout
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.domain.mesh.config_entries.transaction import EntryTransaction
from proconsul.gossip.core.serf import Member, MemberStatus
from proconsul.server.capabilities.replicas import ReplicaTracker
from proconsul.server.verification.verifier import VerifiedServer
from proconsul.state.fsm import Fsm
from proconsul.util.errors import ProconsulError

LINK = {"Name": "db", "DisableAutoHostRewrite": True}
WRITE = ConfigEntryRequest(
    "upsert", "dc1", from_map({"Kind": "terminating-gateway", "Name": "edge", "Services": [LINK]})
)
COMMON_TAGS = {"role": "consul", "build": "1.8.7:", "port": "8300", "vsn": "2"}
OLDER = {"proconsul": "0.3.0"}
CURRENT = OLDER | {"caps": THIS_BUILD.capabilities.to_tag()}
RELEASE_0_2 = {"proconsul": "0.2.0", "caps": "1fffffffff"}


@pytest.fixture
def _newer_field(monkeypatch: pytest.MonkeyPatch) -> None:
    """Lets the field of `WRITE` stand for one that is newer than the oldest release."""
    older = releases.BASELINE.capabilities & ~Capability.HOST_REWRITE_OPT_OUT
    for name in ("BASELINE", "OUTDATED"):
        monkeypatch.setattr(releases, name, releases.BASELINE._replace(capabilities=older))


def server(name: str, tags: dict[str, str], datacenter: str = "dc1") -> Any:
    return parse_server(name, name, COMMON_TAGS | tags | {"id": name, "dc": datacenter})


class Leader:
    """s1, with s2 in Raft. `tags` are those of s2, or None if gossip does not know it."""

    def __init__(self, tags: dict[str, str] | None) -> None:
        peers = SimpleNamespace(
            servers=[SimpleNamespace(id=name, address=f"{name}:8300") for name in ("s1", "s2")]
        )
        raft: Any = SimpleNamespace(is_leader=True, configuration=lambda: (peers, 1))
        self.fsm = Fsm()
        self.router = Router("dc1", random.Random(0))
        self.known: list[Any] = [] if tags is None else [server("s2", tags)]
        self.replicas = ReplicaTracker(
            Identity("s1", "s1", "dc1", "dc1"),
            raft,
            self.fsm.store,
            self.router,
            lambda _: self.known,
        )

    def check(self) -> Capability | None:
        return self.replicas.check_command(MessageType.CONFIG_ENTRY, WRITE)


@pytest.mark.usefixtures("_newer_field")
@pytest.mark.parametrize(
    ("tags", "remedy"),
    [
        (OLDER, "upgrade the server s2"),
        (OLDER | {"caps": "-1"}, "upgrade the server s2"),
        ({"build": "1.22.0:", "caps": CURRENT["caps"]}, "replace the server s2"),
        (None, "start the server s2 at s2:8300, which gossip does not know"),
    ],
)
def test_a_refusal_names_the_server(tags: dict[str, str] | None, remedy: str) -> None:
    with pytest.raises(ProconsulError, match=f"DisableAutoHostRewrite: {remedy}"):
        Leader(tags).check()


@pytest.mark.usefixtures("_newer_field")
def test_unknown_capabilities_of_a_newer_server_are_ignored() -> None:
    assert Leader(OLDER | {"caps": "f" * 100}).check() == Capability.HOST_REWRITE_OPT_OUT


@pytest.mark.usefixtures("_newer_field")
def test_a_server_that_gossip_forgot_does_not_block_a_field_in_use() -> None:
    leader = Leader(None)
    command = encode_command(MessageType.CONFIG_ENTRY, WRITE)
    assert leader.fsm.apply(1, encode_guard(Capability.HOST_REWRITE_OPT_OUT, command)) is True
    assert leader.check()


def remember_s2(leader: Leader, tags: dict[str, str]) -> None:
    member = Member("s2", ("s2", 8301), {}, MemberStatus.ALIVE)
    leader.replicas.remembered.update([VerifiedServer(member, server("s2", tags), True)], [])


def rule_out_consul(leader: Leader) -> None:
    entry = from_map({"Kind": "service-failover", "Name": "*", "Mode": "nearest"})
    write = ConfigEntryRequest("upsert", "dc1", entry)
    assert leader.fsm.apply(1, encode_command(MessageType.CONFIG_ENTRY, write)) is True


def test_an_unknown_server_has_the_capabilities_that_it_last_confirmed() -> None:
    leader = Leader(None)
    rule_out_consul(leader)
    remember_s2(leader, CURRENT)
    assert leader.replicas.current().capabilities == THIS_BUILD.capabilities

    remember_s2(leader, RELEASE_0_2)
    with pytest.raises(ProconsulError, match=r"may have a server .* start the server s2"):
        leader.replicas.check_command(MessageType.ACL_TOKEN_SET, ACLToken(name="deploy"))


def test_an_unknown_server_may_have_gone_back_to_consul_if_consul_can_read_the_state() -> None:
    leader = Leader(None)
    remember_s2(leader, CURRENT)
    with pytest.raises(ProconsulError, match="may have a server of Consul"):
        leader.check()


def test_a_server_with_a_new_id_does_not_inherit_the_capabilities_of_its_address() -> None:
    leader = Leader(None)
    rule_out_consul(leader)
    remember_s2(leader, CURRENT)
    leader.known.append(parse_server("s2", "s2", COMMON_TAGS | {"id": "new", "dc": "dc1"}))
    assert not leader.replicas.current().has(Capability.TOKEN_NAMES)


@pytest.mark.usefixtures("_newer_field")
def test_the_primary_waits_for_our_older_secondaries_but_not_for_consul() -> None:
    leader = Leader(CURRENT)
    leader.router.add_server(AREA_WAN, server("theirs", {}, "dc2"))
    assert leader.check()
    leader.router.add_server(AREA_WAN, server("far", OLDER, "dc3"))
    with pytest.raises(ProconsulError, match=r"dc3 has .* upgrade the server far"):
        leader.check()


@pytest.mark.usefixtures("_newer_field")
def test_a_write_is_passed_only_to_a_server_that_can_check_it() -> None:
    router = Router("dc1", random.Random(0))
    old = server("old", OLDER)
    new = server("new", CURRENT)
    router.add_area(AREA_LAN, [old, new])
    router.check_write("dc1", WRITE, via=new)
    with pytest.raises(ProconsulError, match="upgrade the server old"):
        router.check_write("dc1", WRITE, via=old)


@pytest.mark.parametrize("caps", ["1fffffffff", "", "no number"])
def test_an_outdated_server_is_credited_with_nothing_of_the_oldest_release(caps: str) -> None:
    leader = Leader(RELEASE_0_2 | {"caps": caps})
    with pytest.raises(ProconsulError, match=r"store Name: upgrade the server s2 to 0\.5\.0 first"):
        leader.replicas.check_command(MessageType.ACL_TOKEN_SET, ACLToken(name="deploy"))


def test_earlier_versions_of_entries_are_kept_only_if_all_full_members_can() -> None:
    leader = Leader(CURRENT)
    applied = MessageType.ENTRY_TRANSACTION, EntryTransaction(keeps_superseded=True)
    assert Capability.SUPERSEDED_VERSIONS in leader.replicas.check_command(*applied)
    caps = (THIS_BUILD.capabilities & ~Capability.SUPERSEDED_VERSIONS).to_tag()
    leader.router.add_server(AREA_WAN, server("far", CURRENT | {"caps": caps}, "dc3"))
    with pytest.raises(ProconsulError, match="cannot store KeepsSuperseded"):
        leader.replicas.check_command(*applied)


def test_a_checkout_is_refused_beside_an_outdated_full_member_that_would_drop_it() -> None:
    leader = Leader(CURRENT)
    applied = MessageType.ENTRY_TRANSACTION, EntryTransaction(checkout=Checkout(time=1))
    assert leader.replicas.check_command(*applied)
    caps = (THIS_BUILD.capabilities & ~Capability.CHECKOUTS).to_tag()
    leader.router.add_server(AREA_WAN, server("far", CURRENT | {"caps": caps}, "dc3"))
    with pytest.raises(ProconsulError, match="cannot store Checkout: upgrade the server far to"):
        leader.replicas.check_command(*applied)
