"""Gets an invitation for a pod with an empty volume from the other servers of its cluster.

The pod calls their ordinary HTTPS API with the chart's token, which may create invitations anyway. So
servers have no further rule of admission. It trusts the chart's CA, which outlasts rotations of ours.

Accepting the chart's token at enrolment instead would make a leaked Secret usable from the internet.

See docs/design/envoy.md.
"""

import logging
from contextlib import suppress

from proconsul.domain.enrolment.invitations import CreatedInvitation, InvitationLine
from proconsul.domain.enrolment.machines import SERVER
from proconsul.domain.errors import NoLeaderError
from proconsul.domain.federation.server_names import server_name
from proconsul.net import trust
from proconsul.net.http.json_client import call_json
from proconsul.net.outbound import addresses_of
from proconsul.settings.agent import AgentConfig
from proconsul.util.address import host_port
from proconsul.util.errors import ProconsulError

log = logging.getLogger("proconsul.enrolment")

LIFETIME_S = 600


async def request_invitation(config: AgentConfig) -> InvitationLine | None:
    """Returns a new invitation for one server, or None if no server with a leader provides one."""
    if not (config.acl.tokens.replication and config.ports.https > 0):
        return None
    for address in await _other_servers(config):
        try:
            return await _request_from(address, config)
        except ProconsulError as error:
            log.warning("got no invitation from another server: %s", error)
    return None


async def _other_servers(config: AgentConfig) -> list[str]:
    """The chart joins `SERVICE:PORT`, where the headless service resolves to all server pods."""
    addresses: set[str] = set()
    for entry in config.join_lan.retry_join:
        with suppress(OSError, ValueError):
            addresses.update(await addresses_of(entry.partition(":")[0], "enrolment"))
    return sorted(addresses - {config.addresses.advertise})


async def _request_from(address: str, config: AgentConfig) -> InvitationLine:
    files = config.tls_https
    tls = trust.client_context(trust.read_authorities(files.ca_file, files.ca_path))
    trust.load_pair(tls, *trust.read_pair(files.cert_file, files.key_file))
    name = server_name(config.datacenter, config.domain)
    api = f"https://{host_port((address, config.ports.https))}/v1"
    if not await call_json(f"{api}/status/leader", str, tls, server_name=name):
        raise NoLeaderError(f"{address} knows none")
    created = await call_json(
        url=f"{api}/operator/federation/invitation",
        result=CreatedInvitation,
        tls=tls,
        headers={"X-Consul-Token": config.acl.tokens.replication},
        body={
            "Datacenter": config.datacenter,
            "Roles": [SERVER],
            "Uses": 1,
            "TTL": f"{LIFETIME_S}s",
        },
        method="PUT",
        secrets=[config.acl.tokens.replication],
        server_name=name,
    )
    return InvitationLine.parse(created.line)
