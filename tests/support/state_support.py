"""A state that commands are applied to, written as a peer of another version might write them."""

from typing import Any

from proconsul.domain.log.messages import MessageType, encode_command
from proconsul.state.errors import StateError
from proconsul.state.fsm import Fsm
from proconsul.state.table import Table
from proconsul.wire import msgpack as gopack


class World:
    """A state machine that counts its commands."""

    def __init__(self) -> None:
        self.fsm = Fsm()
        self.index = 0

    def apply(self, type_: MessageType, **request: Any) -> Any:
        self.index += 1
        return self.fsm.apply(self.index, bytes((type_,)) + gopack.pack(request))

    def command(self, type_: MessageType, request: Any) -> Any:
        """Applies a struct, encoded as by our leader."""
        self.index += 1
        return self.fsm.apply(self.index, encode_command(type_, request))

    def rows(self, table: Table[Any]) -> dict[str, Any]:
        return table.rows(self.fsm.store.tables)

    def entry(self, kind: str, name: str, op: str = "upsert", **fields: Any) -> Any:
        self.index += 1
        row = {"Kind": kind, "Name": name, "CreateIndex": 0, "ModifyIndex": 0, **fields}
        request = {"Datacenter": "dc1", "Entry": row, "Op": op, "Token": ""}
        body = gopack.pack(gopack.pack(kind) + gopack.pack(request))
        return self.fsm.apply(self.index, bytes((MessageType.CONFIG_ENTRY,)) + body)


def refused(result: Any) -> str:
    assert isinstance(result, StateError)
    return str(result)
