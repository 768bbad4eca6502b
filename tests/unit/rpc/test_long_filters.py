"""A compiled filter needs a hundred times its size, so a long one needs permissions."""

from tests.support.single_server import error_of, leading_server, new_token

LONG = " or ".join(["Node == a"] * 100)


async def test_a_long_filter_needs_a_token_that_may_read_something() -> None:
    async with leading_server() as server:
        assert not await error_of(server, "Catalog.ListNodes", token="", filter="Node == a")
        assert "needs a token" in await error_of(server, "Catalog.ListNodes", token="", filter=LONG)
        for kind in "node", "service":
            token = await new_token(server, f'{kind} "a" {{ policy = "read" }}')
            assert not await error_of(server, "Catalog.ListNodes", token=token, filter=LONG)
