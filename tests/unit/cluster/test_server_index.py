"""The servers of a pool are found without looking at all members."""

from proconsul.cluster.server_index import NAMESAKES_MAX, ServerIndex
from proconsul.cluster.server_meta import SERVERS_MAX, ServerMeta
from proconsul.gossip.core.serf import MemberEventKind as Kind

SERVER = ServerMeta("s1", "s1", "dc2", ("10.0.0.1", 8300), "ID")


def test_the_responses_follow_the_life_of_a_server() -> None:
    index = ServerIndex()
    responses = []
    for kind in (Kind.JOIN, Kind.FAILED, Kind.LEAVE, Kind.REAP):
        index.changed(kind, "s1", SERVER)
        responses.append((index.has_alive("dc2"), index.has_host("dc2", "10.0.0.1")))
    assert responses == [(True, True), (False, True), (False, True), (False, False)]


def test_a_server_is_found_by_id_or_address_until_it_becomes_a_client() -> None:
    index = ServerIndex()
    index.changed(Kind.JOIN, "s1", SERVER)
    assert index.names_for([("id", "")]) == index.names_for([("", "10.0.0.1:8300")]) == ["s1"]
    index.changed(Kind.UPDATE, "s1", None)
    assert index.names_for([("id", "10.0.0.1:8300")]) == index.names() == []


def test_a_server_stays_the_first_among_many_that_claim_its_id() -> None:
    index = ServerIndex()
    for name in ("s1", *map(str, range(SERVERS_MAX))):
        index.changed(Kind.JOIN, name, SERVER)
    index.changed(Kind.UPDATE, "s1", SERVER)
    found = index.names_for([("id", "")])
    assert (found[0], len(found)) == ("s1", NAMESAKES_MAX)
    assert index.names() is None
