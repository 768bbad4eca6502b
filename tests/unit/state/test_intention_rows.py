"""What the state refuses of intentions, as Consul's does."""

from typing import Any

from proconsul.domain.log.messages import MessageType
from proconsul.state.table import INTENTIONS
from tests.support.state_support import World, refused

ID_1 = "abcd0001-0000-4000-8000-000000000000"
ID_2 = "abcd0002-0000-4000-8000-000000000000"
ID_3 = "abcd0003-0000-4000-8000-000000000000"
ID_4 = "abcd0004-0000-4000-8000-000000000000"
ID_5 = "abcd0005-0000-4000-8000-000000000000"


def test_intentions_in_transactions() -> None:
    """So a real leader of a secondary datacenter replicates them."""
    world = World()
    names = {"SourceNS": "default", "SourceName": "*", "DestinationNS": "default"}
    row = {"ID": ID_1, **names, "DestinationName": "db", "Action": "deny", "Precedence": 0}

    def change(op: str, **fields: Any) -> Any:
        intention = {"Op": op, "Intention": {**row, **fields}}
        return world.apply(MessageType.TXN, Ops=[{"Intention": intention}])

    assert change("create") == ([], [])
    assert world.rows(INTENTIONS)[ID_1].precedence == 8
    failed = change("create", ID=ID_2)
    assert "duplicate intention found: DENY default/* => default/db" in failed.errors[0].what
    assert change("delete") == ([], [])
    assert not world.rows(INTENTIONS)


def test_intentions_are_between_two_services_once_whatever_the_case() -> None:
    """As Consul's index has it, or servers of one quorum would differ."""
    world = World()

    def intention(op: str, row_id: str, source: str, destination: str = "db") -> Any:
        names = {"SourceNS": "default", "DestinationNS": "default"}
        row = {"ID": row_id, **names, "SourceName": source, "DestinationName": destination}
        return world.apply(MessageType.INTENTION, Op=op, Intention=row)

    assert intention("create", ID_1, "web") is None
    assert "duplicate intention found: " in refused(intention("create", ID_2, "WEB"))
    assert intention("update", ID_1, "Web") is None, "its own name"
    assert intention("update", ID_1, "api") is None
    assert intention("create", ID_2, "web") is None, "the name is free again"
    ops = [
        {"Intention": {"Op": "delete", "Intention": {"ID": ID_2}}},
        {"Intention": {"Op": "rubbish", "Intention": {"ID": ID_1}}},
    ]
    assert world.apply(MessageType.TXN, Ops=ops).errors
    assert "duplicate intention found: " in refused(intention("create", ID_3, "web"))
    assert intention("create", ID_4, "", "") is None
    assert intention("create", ID_5, "", "") is None, "no names, no index"
    assert intention("delete", ID_2, "") is None
    assert intention("create", ID_3, "web") is None
