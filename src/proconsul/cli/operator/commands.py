"""`operator raft` and `operator autopilot`: manage the servers and their quorum."""

import json

from proconsul.cli.command import API_FLAGS, columnize, command, connect, out
from proconsul.client import Client, models
from proconsul.config.goflags import Flag, Parsed, bool_flag, string_flag, uint_flag
from proconsul.util.command_errors import CommandError, error_prefix
from proconsul.util.goduration import format_duration_ns, parse_duration_ns
from proconsul.util.goquote import go_quote


def _duration(text: str) -> str:
    return format_duration_ns(parse_duration_ns(text))


@command(*API_FLAGS)
def list_peers(parsed: Parsed) -> None:
    """Shows the servers of the datacenter, which of them is the leader, and which vote.

    $ proconsul operator raft list-peers

    When there is no leader, any server can answer:

    $ proconsul operator raft list-peers -stale
    """
    client = connect(parsed)
    with error_prefix("Error getting peers: Failed to retrieve raft configuration"):
        servers = client.operator.raft_configuration().servers
    leader = next((server.id for server in servers if server.leader), "")
    indexes = _last_indexes(client) if leader else {}
    rows = [
        (
            "Node",
            "ID",
            "Address",
            "State",
            "Voter",
            "RaftProtocol",
            "Commit Index",
            "Trails Leader By",
        )
    ]
    rows += [
        (
            server.node,
            server.id,
            server.address,
            "leader" if server.leader else "read-replica" if server.read_replica else "follower",
            "true" if server.voter else "false",
            server.protocol_version or "<=1",
            str(indexes.get(server.id) or "-"),
            "-" if server.leader else _lag(indexes.get(server.id), indexes.get(leader)),
        )
        for server in servers
    ]
    out(columnize(rows))


def _last_indexes(client: Client) -> dict[str, int]:
    """Returns the end of each server's log. The list of peers is useful even if this fails."""
    try:
        servers = client.operator.autopilot_state().servers
    except CommandError:
        return {}
    return {server_id: server.last_index for server_id, server in servers.items()}


def _lag(index: int | None, leader_index: int | None) -> str:
    if not index or not leader_index:
        return "-"
    count = max(leader_index - index, 0)  # they were not measured at the same moment
    return "1 commit" if count == 1 else f"{count} commits"


@command(
    string_flag("address", 'The address ("ip:port") to remove.'),
    string_flag("id", "The server id to remove."),
    *API_FLAGS,
)
def remove_peer(parsed: Parsed) -> None:
    """Removes a server that is gone for good, but still counts as a voter. Autopilot
    normally does this by itself. A server that still runs would come back: let it
    leave instead.

    $ proconsul operator raft remove-peer -id=8fd3c5a1-9a5e-44a5-8a3f-0c1de5a6d2b7
    $ proconsul operator raft remove-peer -address=10.0.0.3:8300
    """
    address = parsed["address"]
    server_id = parsed["id"]
    if not address and not server_id:
        raise CommandError(
            "Error removing peer: an address or id is required for the peer to remove"
        )
    if address and server_id:
        raise CommandError("Error removing peer: cannot give both an address and id")
    what, value = ("address", address) if address else ("id", server_id)
    with error_prefix("Error removing peer"):
        connect(parsed).operator.remove_peer(id=server_id, address=address)
    out(f"Removed peer with {what} {go_quote(value)}")


@command(string_flag("id", "The id of the new leader."), *API_FLAGS)
def transfer_leader(parsed: Parsed) -> None:
    """Hands leadership to another server, for example before the leader is upgraded.
    Without an id it is the server whose log is the most complete.

    $ proconsul operator raft transfer-leader
    $ proconsul operator raft transfer-leader -id=8fd3c5a1-9a5e-44a5-8a3f-0c1de5a6d2b7
    """
    with error_prefix("Error transferring leadership"):
        connect(parsed).operator.transfer_leader(id=parsed["id"])
    out("Success")


def _config(client: Client) -> models.AutopilotConfig:
    with error_prefix("Error querying Autopilot configuration"):
        return client.operator.autopilot_configuration()


@command(*API_FLAGS)
def get_config(parsed: Parsed) -> None:
    """Shows how the leader admits new servers and removes dead ones.

    $ proconsul operator autopilot get-config
    """
    config = _config(connect(parsed))
    out(f"CleanupDeadServers = {json.dumps(config.cleanup_dead_servers)}")
    out(f"LastContactThreshold = {config.last_contact_threshold}")
    out(f"MaxTrailingLogs = {config.max_trailing_logs}")
    out(f"MinQuorum = {config.min_quorum}")
    out(f"ServerStabilizationTime = {config.server_stabilization_time}")
    out(f"RedundancyZoneTag = {go_quote(config.redundancy_zone_tag)}")
    out(f"DisableUpgradeMigration = {json.dumps(config.disable_upgrade_migration)}")
    out(f"UpgradeVersionTag = {go_quote(config.upgrade_version_tag)}")


@command(
    bool_flag("cleanup-dead-servers", "Remove dead servers (true or false)."),
    uint_flag(
        "max-trailing-logs", "How many log entries a healthy server may be behind the leader."
    ),
    uint_flag("min-quorum", "Dead servers are removed only if at least this many servers remain."),
    Flag(
        "last-contact-threshold",
        "How long a healthy server may have no contact to the leader, such as 200ms.",
        _duration,
    ),
    Flag(
        "server-stabilization-time",
        "How long a new server must be healthy before it gets a vote, such as 10s.",
        _duration,
    ),
    string_flag("redundancy-zone-tag", "A feature of Consul Enterprise; kept as it is."),
    bool_flag("disable-upgrade-migration", "A feature of Consul Enterprise; kept as it is."),
    string_flag("upgrade-version-tag", "A feature of Consul Enterprise; kept as it is."),
    *API_FLAGS,
)
def set_config(parsed: Parsed) -> int:
    """Changes how the leader admits new servers and removes dead ones. What is not given
    stays as it is.

    $ proconsul operator autopilot set-config -cleanup-dead-servers=false
    $ proconsul operator autopilot set-config -server-stabilization-time=30s
    """
    client = connect(parsed)
    config = _config(client)
    given = parsed.given.get
    with error_prefix("Error setting Autopilot configuration"):
        is_updated = client.operator.set_autopilot_configuration(
            body=config,
            cas=config.modify_index,
            cleanup_dead_servers=given("cleanup-dead-servers"),
            max_trailing_logs=given("max-trailing-logs"),
            min_quorum=given("min-quorum"),
            last_contact_threshold=given("last-contact-threshold"),
            server_stabilization_time=given("server-stabilization-time"),
            redundancy_zone_tag=given("redundancy-zone-tag"),
            disable_upgrade_migration=given("disable-upgrade-migration"),
            upgrade_version_tag=given("upgrade-version-tag"),
        )
    if is_updated:
        out("Configuration updated!")
        return 0
    out("Configuration could not be atomically updated, please try again")
    return 1
