"""`members`: the members of the gossip pool, as the agent sees them."""

import re

from proconsul.cli.command import CLIENT_FLAGS, columnize, command, connect, err, out
from proconsul.cli.tokens import lacks_token
from proconsul.client import models
from proconsul.client.errors import TOKEN_MISSING
from proconsul.config.goflags import Parsed, bool_flag, string_flag
from proconsul.util.address import host_port
from proconsul.util.command_errors import error_prefix

_STATUS = {0: "none", 1: "alive", 2: "leaving", 3: "left", 4: "failed"}
_ALL_SEGMENTS = "_all"


@command(
    bool_flag("detailed", "Show every tag of each node."),
    bool_flag("wan", "Show the servers of all datacenters. The agent must be a server."),
    string_flag("filter", "Show only the members that match this filter expression."),
    string_flag("status", "Show only nodes whose status matches this expression.", ".*"),
    string_flag(
        "segment", "A feature of Consul Enterprise. The value is sent unchanged.", _ALL_SEGMENTS
    ),
    *CLIENT_FLAGS,
)
def run(parsed: Parsed) -> int:
    """Lists the agents of the datacenter and whether they are alive.

    $ proconsul members

    To show all tags, of which `proconsul` is the version that an agent runs:

    $ proconsul members -detailed

    To show the failed servers of all datacenters:

    $ proconsul members -wan -status=failed
    """
    # The exit status is 2 if no member matches.
    with error_prefix("Failed to compile status regexp", re.error):
        pattern = re.compile(parsed["status"])
    with error_prefix("Error retrieving members"):
        members = connect(parsed).agent.members(
            wan=parsed["wan"], segment=parsed["segment"], filter=parsed["filter"]
        )
    if not members and lacks_token(connect(parsed)):
        err(TOKEN_MISSING)
    for member in members:
        tags = member.tags
        tags["segment"] = tags.get("segment") or "<default>"
        if parsed["segment"] == _ALL_SEGMENTS and tags.get("role") == "consul":
            tags["segment"] = "<all>"
    members = [m for m in members if pattern.search(_status(m))]
    if not members:
        return 2
    members.sort(key=lambda m: (m.tags["segment"], m.name))
    if parsed["detailed"]:
        rows = [["Node", "Address", "Status", "Tags"], *map(_detailed, members)]
    else:
        head = [
            "Node",
            "Address",
            "Status",
            "Type",
            "Build",
            "Protocol",
            "DC",
            "Partition",
            "Segment",
        ]
        rows = [head, *map(_standard, members)]
    out(columnize(rows))
    return 0


def _status(member: models.AgentMember) -> str:
    return _STATUS.get(member.status, "unknown")


def _address(member: models.AgentMember) -> str:
    return host_port((member.addr, member.port))


def _standard(member: models.AgentMember) -> list[str]:
    tags = member.tags
    server = "read-replica" if "read_replica" in tags else "server"
    kind = {"node": "client", "consul": server}.get(tags.get("role", ""))
    first = [member.name, _address(member), _status(member)]
    if kind is None:
        return [*first, "unknown", "", "", "", "", ""]
    build = tags.get("build", "").partition(":")[0] or "< 0.3"
    return [
        *first,
        kind,
        build,
        tags.get("vsn", ""),
        tags.get("dc", ""),
        "default",
        tags["segment"],
    ]


def _detailed(member: models.AgentMember) -> list[str]:
    tags = ",".join(f"{k}={v}" for k, v in sorted(member.tags.items()))
    return [member.name, _address(member), _status(member), tags]
