"""What the leader writes to the catalog for members of the LAN pool."""

from collections.abc import Mapping
from copy import replace

from proconsul.cluster.server_members import servers_of
from proconsul.cluster.tags import client_tags
from proconsul.domain.catalog import types as c
from proconsul.domain.log.messages import MessageType
from proconsul.gossip.core.serf import Member, MemberStatus
from proconsul.server.catalog import reconcile
from proconsul.server.peers.tags import server_tags
from proconsul.util.gocase import Spellings
from tests.support.endpoint_support import ServerInMemory
from tests.support.server_support import server_config

CONFIG = server_config("s1", bootstrap_expect=3)

ONE_ID = "abcd0001-0000-4000-8000-000000000000"
OTHER_ID = "abcd0002-0000-4000-8000-000000000000"


def _member(
    name: str, tags: Mapping[str, str], status: MemberStatus = MemberStatus.ALIVE
) -> Member:
    return Member(name, ("127.0.0.1", 8301), dict(tags), status, 1, 5, 2, 2, 5, 4)


def _server(name: str, **changes: str) -> Member:
    config = server_config(name, bootstrap_expect=3)
    tags = {**server_tags(config, wan=False), **changes}
    return _member(name, {k: v for k, v in tags.items() if v})


async def test_a_copy_of_a_machine_does_not_take_its_place_in_the_catalog() -> None:
    state = ServerInMemory()
    original = _server("a", id=ONE_ID)
    copy = _server("b", id=ONE_ID)
    copy = replace(copy, address=("10.9.9.9", 8301))
    request = reconcile.alive(original, state.store, "dc1")
    assert request is not None
    assert await state.apply(MessageType.REGISTER, request) is None
    members = [original, copy]
    assert [member for member, _ in servers_of(members)] == [original]
    named = {member.name: member for member in members}
    assert reconcile.original_of(copy, named.get, state.store) is original
    assert reconcile.original_of(original, named.get, state.store) is None
    renamed = replace(copy, address=original.address)
    assert reconcile.original_of(renamed, named.get, state.store) is None
    named["a"] = replace(original, status=MemberStatus.FAILED)
    assert reconcile.original_of(copy, named.get, state.store) is None


async def test_an_agents_concurrent_update_of_its_node_is_kept() -> None:
    """It may register itself after the leader has looked, and before the leader's write is applied."""
    state = ServerInMemory()
    member = _server("s1")
    by_the_leader = reconcile.alive(member, state.store, "dc1")
    assert by_the_leader is not None
    by_itself = c.RegisterRequest(
        node="s1", id=by_the_leader.id, address=by_the_leader.address, node_meta={"a": "b"},
        tagged_addresses={"wan": "192.0.2.1"},
    )  # fmt: skip
    await state.apply(MessageType.REGISTER, by_itself)
    await state.apply(MessageType.REGISTER, by_the_leader)
    node = state.store.catalog.node("s1").value
    assert node is not None
    assert (node.tagged_addresses, node.meta) == ({"wan": "192.0.2.1"}, {"a": "b"})
    assert reconcile.alive(member, state.store, "dc1") is None


async def test_a_member_that_has_moved_loses_the_tags_with_its_former_address() -> None:
    state = ServerInMemory()
    tagged = {"lan_ipv4": "10.0.0.1", "wan": "192.0.2.1"}
    before = c.RegisterRequest(node="s1", address="10.0.0.1", tagged_addresses=tagged)
    await state.apply(MessageType.REGISTER, before)
    moved = reconcile.alive(_server("s1"), state.store, "dc1")
    assert moved is not None
    assert moved.tagged_addresses == {"wan": "192.0.2.1"}


async def test_members_are_reconciled_with_the_necessary_writes() -> None:
    state = ServerInMemory()
    member = _server("s1")
    store = state.store
    assert reconcile.failed(member, store, "dc1") is None  # never heard of
    assert reconcile.gone("s1", store, "dc1") is None
    first = reconcile.alive(member, store, "dc1")
    assert first is not None
    assert first.service is not None
    assert first.service.id == "consul"
    await state.apply(MessageType.REGISTER, first)
    assert reconcile.alive(member, store, "dc1") is None
    moved = _server("s1", port="1234")
    changed = reconcile.alive(moved, store, "dc1")
    assert changed is not None
    newer = reconcile.alive(_server("s1", build="1.9.0:x"), store, "dc1")
    assert newer is not None
    # What the agent said of its node is kept.
    tagged = c.RegisterRequest(
        node="s1", id=first.id, address="127.0.0.1", node_meta={"a": "b"},
        tagged_addresses={"wan": "192.0.2.1"},
    )  # fmt: skip
    await state.apply(MessageType.REGISTER, tagged)
    failed = reconcile.failed(member, store, "dc1")
    assert failed is not None
    assert failed.skip_node_update
    await state.apply(MessageType.REGISTER, failed)
    assert reconcile.failed(member, store, "dc1") is None
    back = reconcile.alive(member, store, "dc1")
    assert back is not None
    assert (back.node_meta, back.tagged_addresses) == ({"a": "b"}, {"wan": "192.0.2.1"})
    assert reconcile.reaped_nodes(store, lambda _name: True) == []
    assert reconcile.reaped_nodes(store, lambda _name: False) == ["s1"]
    gone = reconcile.gone("s1", store, "dc1")
    assert gone is not None
    await state.apply(MessageType.DEREGISTER, gone)
    client = _member("c1", client_tags(CONFIG.identity))
    plain = reconcile.alive(client, store, "dc1")
    assert plain is not None
    assert plain.service is None


async def test_a_machine_with_a_new_id_takes_over_its_name_though_nobody_missed_it() -> None:
    """The catalog reserves a name for the ID whose serf check is passing."""
    state = ServerInMemory()
    old = _member("c1", client_tags(CONFIG.identity))
    new = _member("c1", {**old.tags, "id": OTHER_ID})
    for member in (old, new):
        for decide in (reconcile.succeeded, reconcile.alive):
            if (request := decide(member, state.store, "dc1")) is not None:
                assert await state.apply(MessageType.REGISTER, request) is None
        assert reconcile.alive(member, state.store, "dc1") is None
    node = state.store.catalog.node("c1").value
    assert node is not None
    assert node.id == OTHER_ID


async def test_a_machine_keeps_its_new_name_while_gossip_still_believes_in_the_old_one() -> None:
    state = ServerInMemory()
    old = _server("old", id=ONE_ID)
    new = _server("new", id=ONE_ID)
    members = [new, old]
    for member in (old, new):  # as they joined
        request = reconcile.alive(member, state.store, "dc1")
        assert request is not None
        assert await state.apply(MessageType.REGISTER, request) is None
    assert reconcile.succeeded_names(members, state.store) == {"old"}


def test_a_member_whose_name_differs_in_case_does_not_affect_the_live_node() -> None:
    alive = _server("web-1")
    gone = _member("WEB-1", {}, MemberStatus.LEFT)
    assert reconcile.is_renamed(gone.name, [gone, alive])
    assert not reconcile.is_renamed(gone.name, [gone, _server("web-2")])


def test_names_that_differ_only_in_case_are_found_until_they_are_reaped() -> None:
    spellings = Spellings()
    for name in ("Web-1", "WEB-1", "web-1", "Web-2"):
        spellings.add(name)
    assert sorted(spellings.of("Web-1")) == ["WEB-1", "Web-1", "web-1"]
    spellings.discard("WEB-1")
    assert spellings.of("web-1") == ["web-1", "Web-1"]
