"""Decides by a server's version whether it may vote. No other module compares the versions of peers.

A voter can become the leader, and a leader decides what is in the log. Later versions of Consul write entries
that we cannot apply, which stops all our servers. Such a server may follow the log, but must never lead.
"""

from __future__ import annotations

from proconsul.cluster.server_meta import ServerMeta

_VOTING_VERSIONS = frozenset(f"1.{minor}" for minor in range(11))
"""Consul 1.9 and 1.10 hold back their new entries while a server lacks the tag `ft_si`, as ours do."""


def may_vote(server: ServerMeta) -> bool:
    """Returns True if we can apply the log that this server would write as the leader."""
    return server.is_proconsul or server.build.rpartition(".")[0] in _VOTING_VERSIONS


def drops_later_fields(server: ServerMeta) -> bool:
    """Returns True for the versions of Consul that we share a quorum with, which lack today's fields."""
    return not server.is_proconsul and may_vote(server)


def explain_no_vote(server: ServerMeta) -> str:
    """Returns the log message about a server that may not vote."""
    return (
        f"Server {server.node} runs Consul {server.build} and gets no vote, because as the leader it would "
        "write log entries that proconsul cannot apply. It does not count for the quorum or for "
        "bootstrap_expect. Replace it with proconsul or Consul 1.8"
    )
