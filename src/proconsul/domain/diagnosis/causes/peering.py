"""Cluster peering.

The remedies with a new token are shown for the dialer. The warnings may be intended.
"""

from proconsul.domain.diagnosis.causes import routes
from proconsul.domain.diagnosis.findings import (
    DATACENTER,
    PEER,
    SERVICE,
    Cause,
    Component,
    PlainCause,
    Severity,
    declared_in,
)
from proconsul.domain.federation.remedies import (
    NO_HELP,
    OUR_NAME,
    investigate,
    provided,
    run,
    wait,
)
from proconsul.domain.peering import remedies

RESTORE_STREAM = investigate("bring the stream back, which carries the roots in both directions")
_NEW_TOKEN = remedies.new_token(DATACENTER, PEER, is_dialer=True)
_PEER_ANEW = remedies.peer_anew(DATACENTER, PEER, is_dialer=True)
_START_GATEWAY = remedies.start_gateway(DATACENTER, is_registered=False)
_ASK_PEER = provided(NO_HELP, remedies.ask_peer(PEER))
_SHARE_ADDRESS = (
    *provided(
        "the peer really shares that host with us",
        investigate(
            "list it in peering_destination_cidrs in the proxy configuration of our gateways"
        ),
    ),
    *provided("it does not", investigate("correct our registration or the peer's address")),
)
_DEAD_GATEWAY = routes.NO_GATEWAY, routes.GATEWAY_REFUSED, routes.GATEWAY_AGENT_DOWN

UNCHECKED = PlainCause(
    "peering-not-checked",
    Component.STREAM,
    Severity.UNKNOWN,
    "No leader of proconsul has reported on the stream, or the token may not read peerings there.",
    run(DATACENTER, "peering", "read", "-name", PEER),
    follows_from=(routes.NO_LEADER,),
    reported_as="not-checked",
)
CONNECTING = PlainCause(
    "connecting",
    Component.STREAM,
    Severity.UNKNOWN,
    "A new leader has not dialed yet.",
    wait("the leader is dialing"),
)
DELETING = PlainCause(
    "deleting",
    Component.STREAM,
    Severity.WARNING,
    "We have deleted the peering, and its imports are being removed.",
    wait("the leader is removing the imported data"),
)
TERMINATED = PlainCause(
    "terminated",
    Component.STREAM,
    Severity.CRITICAL,
    "The peer has deleted the peering, or runs Consul and has lost it in a restore.",
    _PEER_ANEW,
)
UNKNOWN_STATE = PlainCause(
    "unknown-state",
    Component.STREAM,
    Severity.CRITICAL,
    "A later version has stored a state that we do not know, so the peer has no access.",
    _PEER_ANEW,
)
TOKEN_UNUSED = PlainCause(
    "token-unused",
    Component.STREAM,
    Severity.CRITICAL,
    "We have generated a token, but the peer has not used it, or cannot connect.",
    remedies.at_peer(PEER, remedies.establish("", OUR_NAME)),
)
TOKEN_REFUSED = PlainCause(
    "token-refused",
    Component.STREAM,
    Severity.CRITICAL,
    "A token was presented that is used, or that a newer one has revoked.",
    _NEW_TOKEN,
)
NOT_ESTABLISHED = PlainCause(
    "not-established",
    Component.STREAM,
    Severity.CRITICAL,
    "We are the dialer, but have no secret.",
    _NEW_TOKEN,
)
SECRET_REFUSED = PlainCause(
    "secret-refused",
    Component.STREAM,
    Severity.CRITICAL,
    "The sides have different secrets, as after a restore into new servers.",
    _NEW_TOKEN,
)
UNKNOWN_AT_PEER = PlainCause(
    "unknown-at-peer",
    Component.STREAM,
    Severity.CRITICAL,
    "The acceptor has lost the peering in a restore, or has deleted it during an outage.",
    _NEW_TOKEN + provided("it was deleted on purpose", remedies.delete(DATACENTER, PEER)),
)
UNTRUSTED = PlainCause(
    "peer-untrusted",
    Component.STREAM,
    Severity.CRITICAL,
    "The acceptor's certificate has failed to verify with our copy of its roots five times in"
    " a row.",
    _NEW_TOKEN,
)
NO_STREAM_GATEWAY = PlainCause(
    "no-gateway-for-stream",
    Component.STREAM,
    Severity.CRITICAL,
    "`PeerThroughMeshGateways` is set, but we have no healthy mesh gateway.",
    _START_GATEWAY,
    follows_from=_DEAD_GATEWAY,
)
NO_ADDRESS = PlainCause(
    "no-address",
    Component.STREAM,
    Severity.CRITICAL,
    "We are the acceptor, but none of our servers has a port for peers.",
    investigate("set `ports.grpc_tls` on the servers of {datacenter}"),
)
UNREACHABLE = PlainCause(
    "peer-unreachable",
    Component.STREAM,
    Severity.CRITICAL,
    "No TLS handshake succeeds, because of a firewall, a gateway without a route, or a peer that is"
    " dead or has no peering any more.",
    investigate("open the firewall towards the peer") + _ASK_PEER,
)
NOT_DIALED = PlainCause(
    "not-dialed",
    Component.STREAM,
    Severity.CRITICAL,
    "We are the acceptor, and the dialer does not connect.",
    remedies.ask_peer(PEER),
)
NO_PEER_LEADER = PlainCause(
    "no-peer-leader",
    Component.STREAM,
    Severity.CRITICAL,
    "The peer's servers have no leader.",
    remedies.ask_peer(PEER),
)
STREAM_BROKEN = PlainCause(
    "stream-broken",
    Component.STREAM,
    Severity.CRITICAL,
    "The stream was closed, has timed out, or has carried an invalid message.",
    wait("the dialer connects again") + _ASK_PEER,
)

OUTAGES = declared_in(globals())
"""The causes above, for which a stream is not known to be up."""

IMPORT_REFUSED = Cause(
    "import-refused",
    Component.SERVICES,
    Severity.CRITICAL,
    "The peer has sent something invalid, or more than limits such as"
    " `peering.max_import_bytes` allow.",
    investigate("the peer {peer} has to correct this, or export less"),
)
BUNDLE_MISSING = PlainCause(
    "bundle-missing",
    Component.BUNDLE,
    Severity.CRITICAL,
    "The stream is up, but no trust bundle was stored.",
    wait("it is sent when the stream begins") + _ASK_PEER,
    follows_from=(IMPORT_REFUSED,),
)
BUNDLE_EXPIRED = PlainCause(
    "bundle-expired",
    Component.BUNDLE,
    Severity.CRITICAL,
    "No root of the peer is valid.",
    remedies.at_peer(PEER, investigate("the peer has to rotate the root of its mesh")),
    follows_from=OUTAGES,
)
BUNDLE_REFUSED = PlainCause(
    "bundle-refused",
    Component.BUNDLE,
    Severity.CRITICAL,
    "The bundle is malformed or claims our trust domain, so proxies ignore it.",
    investigate("the peer needs a mesh CA of its own, and not a copy of another cluster's")
    + provided("it cannot have one", remedies.delete(DATACENTER, PEER)),
)
ROOTS_NOT_SENT = PlainCause(
    "roots-not-sent",
    Component.BUNDLE,
    Severity.CRITICAL,
    "Our CA got a new root while the stream was down.",
    RESTORE_STREAM,
    follows_from=OUTAGES,
)
NO_GATEWAY = Cause(
    "no-gateway-for-exports",
    Component.SERVICES,
    Severity.CRITICAL,
    "We export services of the mesh, but have no healthy mesh gateway.",
    _START_GATEWAY,
    follows_from=(NO_STREAM_GATEWAY,),
    reported_as="no-gateway",
)
NO_PEER_GATEWAY = Cause(
    "no-peer-gateway",
    Component.SERVICES,
    Severity.CRITICAL,
    "A service that we call is exported, but has no healthy mesh endpoint.",
    remedies.ask_peer(PEER)
    + provided("it has no mesh gateway", remedies.at_peer(PEER, _START_GATEWAY)),
)
NOT_IMPORTED = Cause(
    "not-exported-by-peer",
    Component.SERVICES,
    Severity.CRITICAL,
    "An upstream, redirect or failover target names a service that the peer does not export.",
    remedies.at_peer(PEER, remedies.export("", SERVICE, OUR_NAME)),
)
BAD_CHAIN = Cause(
    "chain-not-exportable",
    Component.SERVICES,
    Severity.CRITICAL,
    "The resolver of an exported service leads to another datacenter, a peer or the servers.",
    run(DATACENTER, "config", "read", "-kind", "service-resolver", "-name", SERVICE)
    + investigate("correct that entry, or the router or splitter of the same name"),
)
EXPORT_REFUSED = Cause(
    "export-refused",
    Component.SERVICES,
    Severity.CRITICAL,
    "The peer has refused something of ours, for the quoted reason.",
    investigate("correct this, or export less") + _ASK_PEER,
)
EXPORT_TRUNCATED = Cause(
    "export-truncated",
    Component.SERVICES,
    Severity.CRITICAL,
    "A service of ours exceeds the 8 MiB of one message, so the peer gets only some instances.",
    investigate("split the service, or shorten its tags and metadata"),
)
ADDRESS_REFUSED = PlainCause(
    "address-refused",
    Component.SERVICES,
    Severity.CRITICAL,
    "Our gateways do not forward to the peer's IP address, because something of ours is"
    " registered there.",
    _SHARE_ADDRESS,
)
ADDRESS_SHARED = PlainCause(
    "address-shared",
    Component.SERVICES,
    Severity.WARNING,
    "Our gateways would refuse the peer's IP address, but nothing has the gateway mode `local` yet.",
    _SHARE_ADDRESS,
)
ONLY_DISCOVERY = PlainCause(
    "no-mesh-endpoints",
    Component.SERVICES,
    Severity.WARNING,
    "No imported service can be called through the mesh.",
    provided("they are to be called through the mesh", remedies.ask_peer(PEER)),
)
NOT_EXPORTED = Cause(
    "not-exported",
    Component.SERVICES,
    Severity.WARNING,
    "An intention allows the peer to call a service that is not exported to it.",
    remedies.export(DATACENTER, SERVICE, PEER),
)
NO_INTENTION = Cause(
    "no-intention",
    Component.SERVICES,
    Severity.WARNING,
    "No service of the peer may call an exported service.",
    remedies.allow(DATACENTER, "<its service>", PEER, "{destination}"),
)
UNKNOWN_PEER = PlainCause(
    "unknown-peer",
    Component.SERVICES,
    Severity.WARNING,
    "The entry `exported-services` names a peer that does not exist.",
    investigate("correct the entry, in which the case of letters matters")
    + provided(
        "the peering is yet to be made", remedies.new_token(DATACENTER, PEER, is_dialer=False)
    ),
)
SAME_IDENTITY = PlainCause(
    "same-identity",
    Component.SERVICES,
    Severity.WARNING,
    "Two peers use the same SPIFFE ID or server name, so they share a CA, or one has copied"
    " the other's roots.",
    investigate("find out which of the two has the keys of that CA")
    + provided("{peer} is the copy", remedies.delete(DATACENTER, PEER))
    + provided("{other} is the copy", remedies.delete(DATACENTER, "{other}")),
)
