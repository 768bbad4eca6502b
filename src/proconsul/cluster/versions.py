"""Decides which servers of Consul may vote, and which version we announce to them.

A voter can become the leader, and a leader decides what is in the log. So a server whose entries we might be
unable to apply may follow the log, but must never lead.

We know the types of log entries up to 1.22. Versions 2.0 and 2.1 vote because HashiCorp documents rolling
upgrades over two releases, so their log must suit 1.22. The feature gates of 2.1 take effect only if all
servers support them. While their record exists, only servers that can restore it are added.

Of the features after 1.8, Consul makes only virtual IPs depend on the tag `build`. Our servers announce
1.8.7, and 1.16.4 in the LAN pool once they have seen a server of 1.16 or later there.

Clients of 2.1 watch the feature gates, which our servers do not serve.

See docs/design/compatibility.md.
"""

from collections.abc import Mapping

from proconsul.cluster.server_meta import ServerMeta
from proconsul.compat.releases import CONSUL_1_16, Support, support_of


def version_in(tags: Mapping[str, str]) -> str:
    """Returns the version in the Serf tags of an agent of Consul, with `+ent` for Enterprise."""
    version = tags.get("build", "?").partition(":")[0]
    return f"{version}+ent" if "ft_ns" in tags and "+ent" not in version else version


def build_beside(server: ServerMeta) -> str | None:
    """Returns the `build` tag that our servers must announce to this one, or None if any will do.

    Consul's leader turns on virtual IPs only when all servers announce at least 1.11.2.
    """
    is_later = not server.is_proconsul and server.has(CONSUL_1_16.capabilities)
    return "1.16.4:" if is_later and may_vote(server) else None


def may_vote(server: ServerMeta) -> bool:
    """Returns True if we can apply the log that this server would write as the leader."""
    if server.is_proconsul:
        return True
    return not server.is_enterprise and support_of(server.build) is not Support.REFUSED


def explain_no_vote(server: ServerMeta) -> str:
    """Returns the log message about a server that may not vote."""
    edition = "Consul Enterprise" if server.is_enterprise else "Consul"
    return (
        f"Server {server.node} runs {edition} {server.build} and gets no vote, because as the leader it "
        "could write log entries that proconsul cannot apply. It does not count for the quorum or for "
        "bootstrap_expect. Replace it with proconsul, or with the community edition of Consul up to 2.1"
    )
