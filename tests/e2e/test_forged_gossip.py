"""A compromised client forges gossip, among real agents and Envoys that `setup` has made.

See docs/design/gossip.md.
"""

import json
from pathlib import Path

import pytest

from tests.e2e.setup_federation import CALL, GET, setup_federation

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.timeout(400), pytest.mark.nightly]

ATTACK = """
import asyncio, json, re, sys
from tests.support.forged_gossip import Forger, relay

forger = Forger(re.search('encrypt = "(.*)"', open("own/config/secrets.hcl").read())[1])
members = {row["Name"]: row for row in json.load(sys.stdin)}
s1, s2, own = (members[name]["Addr"] for name in ("s1", "s2", "c1"))
tags = members["s2"]["Tags"]
consul = {key: value for key, value in tags.items() if key != "proconsul"} | {"build": "1.8.7:"}

def in_lan():
    return forger.relayed_servers(own, tags) + forger.left("s2") + forger.alive("s2", (s2, 8301), consul)

def in_wan():
    return [m for dc in ("dc2", "dc9") for m in forger.alive(f"x.{dc}", (own, 1), consul | {"dc": dc})]

async def main():
    lies = forger.repeat(in_lan, [(s1, 8301)]), forger.repeat(in_wan, [(s1, 8302)])
    await asyncio.gather(relay(own, s2), *lies)

asyncio.run(main())
"""


def test_forged_gossip_gets_no_vote_no_veto_and_no_datacenter(tmp_path: Path) -> None:
    dc1 = {"s1": "server,gateway", "s2": "server", "c1": "client"}
    with setup_federation(tmp_path, dc1, {"t1": "server,gateway"}) as federation:
        s1 = federation.first
        c1 = federation.web
        s1.until("proconsul operator raft list-peers", "true.*true")
        before = s1.run(f"{GET}/operator/raft/configuration")
        (c1.shell.directory / "attack.py").write_text(ATTACK)
        python = f"PYTHONPATH={Path(__file__).parents[2]} python"
        c1.run(f"{GET}/agent/members | {python} attack.py > attack.log 2>&1 &")
        s1.until("grep 's2 responds at its address' agent.log")
        s1.until(f"{GET}/agent/members?wan=1", r"x\.dc9")

        assert s1.run(f"{GET}/operator/raft/configuration") == before
        assert json.loads(s1.run(f"{GET}/catalog/datacenters")) == ["dc1", "dc2"]
        c1.until(CALL, "hello from dc2")
        s1.run("proconsul machines revoke c1")
        s1.run("proconsul federation remove dc2")
