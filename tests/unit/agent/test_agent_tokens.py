"""The agent's own tokens: which one counts, who hears of changes, what stays."""

import json
import logging
from pathlib import Path

import pytest

from proconsul.agent.tokens import FILE, KIND_BY_URL, AgentTokenKind, AgentTokens, TokensError


async def test_the_agents_token_is_the_default_one_unless_it_has_its_own() -> None:
    tokens = AgentTokens()
    heard: list[AgentTokenKind] = []
    end = tokens.subscribe(heard.append)
    tokens.load({AgentTokenKind.DEFAULT: "d"}, {})
    assert (tokens.default, tokens.agent, tokens.replication) == ("d", "d", "")
    assert await tokens.replace(AgentTokenKind.AGENT, "a")
    assert not await tokens.replace(AgentTokenKind.AGENT, "a")
    assert (tokens.default, tokens.agent) == ("d", "a")
    end()
    await tokens.replace(AgentTokenKind.REPLICATION, "r")
    assert heard == [AgentTokenKind.DEFAULT, AgentTokenKind.AGENT]
    assert KIND_BY_URL["acl_agent_token"] is KIND_BY_URL["agent"] is AgentTokenKind.AGENT
    assert (
        KIND_BY_URL["agent_recovery"] is KIND_BY_URL["agent_master"] is AgentTokenKind.AGENT_MASTER
    )


async def test_an_empty_master_token_opens_nothing() -> None:
    tokens = AgentTokens()
    assert not tokens.is_agent_master("")
    await tokens.replace(AgentTokenKind.AGENT_MASTER, "m\udcff")
    assert tokens.is_agent_master("m\udcff")
    assert not tokens.is_agent_master("m")


async def test_only_what_came_at_run_time_is_kept(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    tokens = AgentTokens(tmp_path)
    tokens.load({AgentTokenKind.DEFAULT: "configured", AgentTokenKind.AGENT: "old"}, tokens.read())
    await tokens.replace(AgentTokenKind.AGENT, "new")
    file = tmp_path / FILE
    assert json.loads(file.read_text()) == {"agent": "new"}
    assert file.stat().st_mode & 0o777 == 0o600
    assert list(tmp_path.iterdir()) == [file]
    again = AgentTokens(tmp_path)
    with caplog.at_level(logging.WARNING):
        again.load({AgentTokenKind.AGENT: "old"}, again.read())
    assert (again.agent, again.default) == ("new", "")
    assert '"agent" token present in both the configuration and persisted' in caplog.text
    assert "new" not in caplog.text.replace("persisted token store", "")


@pytest.mark.parametrize("content", [b"{", b"[]", b"\xff", b"7"])
def test_a_damaged_file_keeps_no_agent_from_starting(tmp_path: Path, content: bytes) -> None:
    (tmp_path / FILE).write_bytes(content)
    assert AgentTokens(tmp_path).read() == {}


async def test_a_token_that_cannot_be_kept_is_not_used(tmp_path: Path) -> None:
    tokens = AgentTokens(tmp_path / "none")
    with pytest.raises(TokensError, match="Failed to persist tokens"):
        await tokens.replace(AgentTokenKind.AGENT, "a")
    assert tokens.agent == ""
