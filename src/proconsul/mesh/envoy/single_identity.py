"""The filter that refuses a branch's or a peer's certificate with several identities.

Their CAs sign any names. Authorizers and Wasm modules get the first URI, but RBAC matches every URI, every
DNS name and the subject. A handshake can only demand that one name fits, so this filter checks them all.
It runs at the caller's first byte.

We know no way to check earlier. Name constraints see only a URI's host, the SPIFFE validator accepts further
URIs, and choosing a cluster after the handshake needs a runtime flag that Envoy leaves off. Connecting to the
application only after the first byte would break services that speak first.

DNS names without a slash pass, because ingress gateways need them.

See docs/design/branches.md.
"""

from envoy.config.listener.v3.listener_components_pb2 import Filter
from envoy.config.rbac.v3.rbac_pb2 import RBAC, Action
from envoy.extensions.filters.network.rbac.v3 import rbac_pb2
from envoy.extensions.matching.common_inputs.ssl.v3 import ssl_inputs_pb2 as inputs
from google.protobuf.message import Message
from xds.core.v3.extension_pb2 import TypedExtensionConfig
from xds.type.matcher.v3.matcher_pb2 import Matcher
from xds.type.matcher.v3.string_pb2 import StringMatcher

from proconsul.mesh.envoy.resources import pack

IDENTITY_FILTER = "proconsul.single_identity"
"""No extension may precede it. Extensions find the intentions by the name of RBAC, so it has its own."""

_Predicate = Matcher.MatcherList.Predicate


def identity_filter(identity: str) -> Filter:
    """Returns the filter. `identity` is a regular expression for the only URI, and must match no comma.

    Honest certificates may have host names and a subject. Without a slash, neither can be a SPIFFE ID.
    """
    # Unlike Envoy's own matcher, which has deprecated it, that of xDS requires the engine.
    only_uri = StringMatcher(safe_regex={"google_re2": {}, "regex": identity})
    slash = StringMatcher(contains="/")
    conditions = [
        _matches(inputs.UriSanInput(), only_uri),  # Envoy joins all URIs with commas.
        _Predicate(not_matcher=_matches(inputs.DnsSanInput(), slash)),
        _Predicate(not_matcher=_matches(inputs.SubjectInput(), slash)),
    ]
    settings = rbac_pb2.RBAC(stat_prefix="single_identity")
    rule = settings.matcher.matcher_list.matchers.add()
    rule.predicate.and_matcher.predicate.extend(conditions)
    rule.on_match.action.name = "allow"
    rule.on_match.action.typed_config.CopyFrom(pack(Action(name="allow", action=RBAC.ALLOW)))
    return Filter(name=IDENTITY_FILTER, typed_config=pack(settings))


def _matches(names: Message, matcher: StringMatcher) -> _Predicate:
    source = TypedExtensionConfig(name="names", typed_config=pack(names))
    return _Predicate(single_predicate={"input": source, "value_match": matcher})
