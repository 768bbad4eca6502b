"""Looks at the scheduled snapshots of running agents."""

import json
import time
from typing import Any

from tests.interop.acl_support import call, call_json, cli
from tests.interop.agent_support import OURS, AgentProcess, until


def report(agent: AgentProcess) -> Any:
    """Returns what the console shows."""
    return until(lambda: call_json(agent, "GET", "/v1/internal/federation/servers")["Snapshots"])


def next_good(agent: AgentProcess, after: Any = None) -> Any:
    """Waits for a good snapshot with a higher index than `after`."""
    index = after["Index"] if after else 0
    return until(lambda: (last := report(agent)["Last"])["Index"] > index and last, interval_s=0.2)


def keep_changing(agent: AgentProcess) -> bool:
    """Writes a key, because an unchanged state gets only one snapshot a day. Returns True."""
    call(agent, "PUT", "/v1/kv/changing", str(time.time()))
    return True


def reload(agent: AgentProcess, **blocks: Any) -> None:
    """Replaces blocks within `snapshot_agent`."""
    agent.config["snapshot_agent"] = agent.config.get("snapshot_agent", {}) | blocks
    (agent.path / "agent.json").write_text(json.dumps(agent.config))
    call_json(agent, "PUT", "/v1/agent/reload")


def snapshot(agent: AgentProcess, *args: str) -> str:
    """Returns the output of a `snapshot` command that must succeed."""
    status, out, err = cli(agent, OURS, "snapshot", *args)
    assert status == 0, err
    return out


def listed(agent: AgentProcess) -> list[str]:
    """Returns the locations of the snapshots in the agent's store, the newest last."""
    rows = snapshot(agent, "list", "-format=json", f"-config-dir={agent.path}")
    return [row["Location"] for row in json.loads(rows)]
