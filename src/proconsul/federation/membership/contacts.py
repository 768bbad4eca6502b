"""Reports what LAN gossip says of the enrolled machines. No decision may rest on it.

See docs/design/gossip.md.
"""

from proconsul.cluster.tags import RUNTIME_TAG
from proconsul.cluster.versions import version_in
from proconsul.compat.capabilities import TAG, Capability
from proconsul.domain.federation import machines as m
from proconsul.domain.options import DCSpecificRequest
from proconsul.gossip.core.serf import Member, MemberStatus
from proconsul.rpc.table import Call
from proconsul.runtime.workers import compute
from proconsul.server.context import ServerContext
from proconsul.server.peers.gossip import ServerGossip

VERSION_CHARS_MAX = 32
_STATUSES = {MemberStatus.ALIVE: m.CONNECTED, MemberStatus.FAILED: m.UNREACHABLE}


async def list_contacts(
    context: ServerContext, gossip: ServerGossip, _request: DCSpecificRequest, call: Call
) -> m.MachineContacts:
    """Returns the contacts of this datacenter's active machines whose node the caller may read."""
    call.authorizer.require("operator:read")
    record = context.membership.current
    members = {member.name.lower(): member for member in gossip.verified_lan.members()}
    # The tags of a verified server are those of its last verification.
    hints = {member.name: member.tags.get(m.RESTART_TAG, "") for member in gossip.lan.members()}
    absences_s = gossip.lan.absences_s()
    now_s = context.unix_ns() / 1e9

    def collect() -> m.MachineContacts:
        contacts = {}
        for machine in record.members(context.datacenter):
            member = members.get(machine.node)
            name = member.name if member else machine.node
            if call.authorizer.node_read(name):
                gone_s = now_s - absences_s[name] if name in absences_s else 0
                contacts[machine.node] = _contact(member, int(gone_s), hints.get(name, ""))
        return m.MachineContacts(contacts)

    return await compute(collect)


def _contact(member: Member | None, gone_s: int, restart: str) -> m.MachineContact:
    if member is None:
        return m.MachineContact(m.NOT_SEEN)
    version = member.tags.get("proconsul") or f"Consul {version_in(member.tags)}"
    announced = Capability.from_tag(member.tags.get(TAG, "")) or Capability.NONE
    reports = Capability.SITE_FINDINGS in announced
    reasons = tuple(reason for reason in m.RESTART_REASONS if reason in restart.split(","))
    python, _, openssl = member.tags.get(RUNTIME_TAG, "").partition("/")
    return m.MachineContact(
        status=_STATUSES.get(member.status, m.LEFT),
        address=member.address[0],
        version=_plain(version),
        last_seen="" if member.status is MemberStatus.ALIVE else m.format_seconds(gone_s),
        restart=reasons if reports and member.status is MemberStatus.ALIVE else None,
        python=_plain(python),
        openssl=_plain(openssl),
    )


def _plain(version: str) -> str:
    return ascii(version)[1:-1][:VERSION_CHARS_MAX]  # A tag may have any bytes.
