"""Servers refuse a name with hidden characters if a write adds it, and leave stored ones alone."""

import uuid
from copy import replace
from typing import Any

import pytest

from proconsul.app.server import Server
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.config_entries.transaction import TransactionChange
from proconsul.domain.mesh.intentions import types as ixn
from proconsul.util.invisible import hidden_characters
from tests.support.single_server import call, error_of, leading_server

REFUSED = "so the intention would match nothing"


def entry(name: str, *sources: str, action: str = "deny", **fields: str) -> Any:
    rows = [{"Name": source, "Action": action, **fields} for source in sources]
    return from_map({"Kind": "service-intentions", "Name": name, "Sources": rows})


def denial(source: str, destination: str) -> ixn.Intention:
    return ixn.Intention(source_name=source, destination_name=destination, action="deny")


async def write(server: Server, written: Any) -> str:
    return await error_of(server, "ConfigEntry.Apply", entry=written)


async def transact(server: Server, written: Any, index: int = 0) -> str:
    change = TransactionChange("upsert", written.kind, written.name, index, entry=written)
    return await error_of(server, "ConfigEntry.Transact", directory="policy", changes=(change,))


async def stored(server: Server) -> list[ixn.Intention]:
    return (await call(server, "Intention.List")).intentions or []


@pytest.mark.parametrize(
    "name",
    [
        *("job ", " job", "job\t", "job\r\n", "job\xa0", "\u3000job", "job\u2028", "job\0"),
        *("\ufeffjob", "job\u200b", "j\u200bob", "jo\xadb", "\u202ajob\u202c", "job\u200d"),
        *("job\u3164", "job\ufe0f", "job \u200b"),
    ],
)
def test_the_refusal_shows_the_hidden_character_and_the_right_name(name: str) -> None:
    reason = str(hidden_characters(name))
    assert reason.endswith('write "job"')
    assert reason.isascii()
    assert reason.isprintable()


@pytest.mark.parametrize(
    "name", ["job", "*", "", "my job", "büro", "می\u200cرود", "❤\ufe0f", "日本"]
)
def test_a_name_that_reads_as_it_is_stored_is_accepted(name: str) -> None:
    assert hidden_characters(name) is None


async def test_no_endpoint_stores_a_new_padded_name_at_either_end() -> None:
    async with leading_server() as server:
        for sides in (("job ", "db"), ("job\xa0", "db"), ("job", " db"), ("job", " ")):
            for op in (ixn.CREATE, ixn.UPSERT):
                error = await error_of(server, "Intention.Apply", op=op, intention=denial(*sides))
                assert REFUSED in error
            assert REFUSED in await write(server, entry(*reversed(sides)))
            assert REFUSED in await transact(server, entry(*reversed(sides)))
        assert REFUSED in await write(server, entry("db", "job", Peer="acme "))
        assert await stored(server) == []

        created = await call(server, "Intention.Apply", intention=denial("job", "db"))
        renamed = replace(denial("job ", "db"), id=created)
        assert REFUSED in await error_of(server, "Intention.Apply", op="update", intention=renamed)


async def test_stored_padded_names_can_be_rewritten_and_deleted_but_not_joined_by_others() -> None:
    async with leading_server() as server:
        for source in ("job ", "cron "):
            row = ixn.completed(replace(denial(source, "db "), id=str(uuid.uuid4())))
            request = ixn.IntentionRequest(op=ixn.CREATE, intention=ixn.with_hash(row))
            await server.context.apply(MessageType.INTENTION, request)
        await call(server, "Intention.Apply", op="update", intention=replace(row, action="allow"))
        await call(server, "Intention.Apply", op="upsert", intention=denial("cron ", "db "))
        index = max(row.modify_index for row in await stored(server))
        assert await transact(server, entry("db ", "job ", "cron ", "web"), index) == ""
        assert len(await stored(server)) == 3
        assert await write(server, entry("db ", "job ", "cron ", action="allow")) == ""
        assert REFUSED in await write(server, entry("db ", "job ", "cron ", "web "))
        await call(server, "Intention.Apply", op="delete", intention=denial("job ", "db "))
        assert [row.source_name for row in await stored(server)] == ["cron "]
        await call(server, "ConfigEntry.Delete", entry=entry("db "))
        assert await stored(server) == []
