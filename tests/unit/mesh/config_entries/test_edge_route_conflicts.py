"""The servers refuse a route and a router that Envoy cannot combine, whichever is written last."""

import asyncio

import pytest

from proconsul.app.server import Server
from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.config_entries.keys import EntryKey, entry_key
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.mesh.config_entries.trial import try_changes
from proconsul.rpc import methods
from proconsul.util.errors import ProconsulError
from tests.support.edge_routes import Json, route, rule
from tests.support.promotion_support import MASTER
from tests.support.single_server import leading_server

HTTP = {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}}
BY_REGEX = route("r", rule("/x.*", "b", "regex"))
REWRITING = route("r", rule("/old", "b", URLRewrite={"Path": "/new"}))
WITH_VARIABLE = route("r", rule("/", "b", Headers=[{"Set": {"H": "%HOSTNAME%"}}]))


def router(**http: object) -> Json:
    return {"Kind": "service-router", "Name": "b", "Routes": [{"Match": {"HTTP": http}}]}


BY_HEADER = router(Header=[{"Name": "h", "Exact": "1"}])


def entries(*bodies: Json) -> dict[EntryKey, c.ConfigEntry]:
    parsed = (from_map(body).normalize() for body in bodies)
    return {entry_key(entry.kind, entry.name): entry for entry in parsed}


def refusals(stored: list[Json], *written: Json) -> list[str]:
    return [reason for _, reason in try_changes(entries(HTTP, *stored), entries(*written), {})]


async def write(server: Server, body: Json, op: str = c.UPSERT) -> str:
    """Returns the refusal, or ""."""
    request = ConfigEntryRequest(op, "dc1", from_map(body), MASTER)
    try:
        if op == c.DELETE:
            await server.call(methods.CONFIG_ENTRY_DELETE, request)
        else:
            await server.call(methods.CONFIG_ENTRY_APPLY, request)
    except ProconsulError as error:
        return str(error)
    return ""


async def test_the_second_of_two_writes_is_refused_even_if_they_are_concurrent() -> None:
    async with leading_server() as server:
        assert not await write(server, HTTP)
        for first, second in ((BY_HEADER, WITH_VARIABLE), (WITH_VARIABLE, BY_HEADER)):
            assert not await write(server, first)
            assert await write(server, second) == (
                "rule 1 of the http-route r could not reach b:"
                " its service-router compares a header, so set that without variables"
            )
            assert not await write(server, first, c.DELETE)
        both = await asyncio.gather(write(server, BY_HEADER), write(server, WITH_VARIABLE))
        assert len(list(filter(None, both))) == 1


@pytest.mark.parametrize(
    ("entry", "other", "remedy"),
    [
        (BY_REGEX, router(PathRegex=r".*\bpng"), "match a prefix in the route"),
        (REWRITING, router(PathRegex=r".*\bpng"), "begin that with the new prefix"),
        (WITH_VARIABLE, BY_HEADER, "set that without variables"),
    ],
)
def test_a_transaction_may_not_create_a_conflict(entry: Json, other: Json, remedy: str) -> None:
    assert remedy in refusals([other], entry)[0]
    assert remedy in refusals([entry], other)[0]
    assert remedy in refusals([], entry, other)[0]


@pytest.mark.parametrize("entry", [BY_REGEX, REWRITING])
@pytest.mark.parametrize("expression", [r".*\.png", "("])
def test_an_expression_that_gateways_follow_or_leave_out_is_accepted(
    entry: Json, expression: str
) -> None:
    assert not refusals([entry], router(PathRegex=expression))


def test_a_stored_conflict_prevents_only_a_further_one() -> None:
    stored = [WITH_VARIABLE, BY_HEADER]
    assert not refusals(stored, WITH_VARIABLE | {"Hostnames": ["a.test"]})
    assert not refusals(stored, router(Header=[{"Name": "h", "Exact": "2"}]))
    assert refusals(stored, WITH_VARIABLE | {"Rules": WITH_VARIABLE["Rules"] * 2})
