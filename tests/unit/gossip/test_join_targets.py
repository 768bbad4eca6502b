"""What may be written as a node to join."""

import pytest

from proconsul.gossip.targets import JoinTarget, TargetError, parse_target, resolve


@pytest.mark.parametrize(
    ("text", "target"),
    [
        ("10.0.0.1", JoinTarget("", "10.0.0.1", 8301)),
        ("10.0.0.1:99", JoinTarget("", "10.0.0.1", 99)),
        ("node.dc1/10.0.0.1:99", JoinTarget("node.dc1", "10.0.0.1", 99)),
        ("*.dc1/192.0.2.2", JoinTarget("*.dc1", "192.0.2.2", 8301)),
        ("[::1]:99", JoinTarget("", "::1", 99)),
        ("[::1]", JoinTarget("", "::1", 8301)),
        ("fd00::1", JoinTarget("", "fd00::1", 8301)),
        ("n/[fd00::1]:5", JoinTarget("n", "fd00::1", 5)),
        ("consul.example:5", JoinTarget("", "consul.example", 5)),
    ],
)
def test_forms(text: str, target: JoinTarget):
    assert parse_target(text, 8301) == target


@pytest.mark.parametrize("text", ["", "/1.2.3.4", "a/", "1.2.3.4:x", "1.2.3.4:0", "[::1", "[::1]5"])
def test_nonsense_is_refused_by_name(text: str):
    with pytest.raises(TargetError, match="''" if not text else None):
        parse_target(text, 8301)


async def test_literals_and_names_resolve():
    assert await resolve(JoinTarget("", "0:0::1", 5)) == [("::1", 5)]
    found = await resolve(JoinTarget("", "localhost", 5))
    assert set(found) <= {("127.0.0.1", 5), ("::1", 5)}
    assert found
    with pytest.raises(TargetError, match="lookup"):
        await resolve(JoinTarget("", "no such host", 5))
