"""Lets our callers keep an HTTP connection until the settings that admitted it change (docs/design/calls.md).

A filter chain gets a *renewal filter*, a separate resource (ECDS) that is named after those settings and does
nothing. When they change, the resource disappears. Envoy then runs the filter's default, which closes each
connection of the retired chain after a response. This step comes last, so that it sees all settings.

An open connection keeps the JWT keys, TLS settings and anchors that admitted it. So a called proxy normally
asks callers to reconnect after 30 s, and then accepts HTTP/2 requests for 15 s more, or one more HTTP/1
request. Our callers select chains by ALPN whose age is 15 minutes. An Envoy before 1.37, and a listener above
1.3 MiB, apply the age of 30 s to every caller.

The filter's default is a short Lua script, for which each retired chain holds a state in each thread. It
closes an HTTP/2 connection 15 s after its next response. A caller that avoids all responses by cancelling its
requests gets a 503 after 30 s.

The script closes an HTTP/1 connection after a small response, or once the caller has gone on for 30 s. A
reader that then stalls for over a second can lose the end of that response.
"""

from collections.abc import Mapping
from copy import replace

from envoy.config.core.v3.extension_pb2 import TypedExtensionConfig
from envoy.config.listener.v3.listener_components_pb2 import FilterChain
from envoy.config.listener.v3.listener_pb2 import Listener
from envoy.extensions.filters.http.lua.v3.lua_pb2 import Lua
from envoy.extensions.filters.network.http_connection_manager.v3.http_connection_manager_pb2 import (
    HttpConnectionManager,
    HttpFilter,
)
from envoy.extensions.transport_sockets.tls.v3.tls_pb2 import DownstreamTlsContext

from proconsul.mesh.envoy import pools
from proconsul.mesh.envoy.assembly import Assembly
from proconsul.mesh.envoy.http import CALLER_CONNECTION_S_MAX, RBAC_FILTER
from proconsul.mesh.envoy.names import NO_HINT
from proconsul.mesh.envoy.resources import (
    FILTER,
    FROM_AGENT,
    LISTENER,
    RENEWAL_PREFIX,
    RESOURCE_BYTES_MAX,
    SECRET,
    ResourceSet,
    XdsResource,
    digest_of,
    edit_configs,
    encode,
    pack,
)

ENVOY_VERSION_MIN = (1, 37)
"""Earlier Envoys lack the function that the script calls."""
CONNECTION_S_MAX = pools.AGE_S_MAX + 300
"""Our callers leave earlier, so this ends only the connections of others that offer our hints."""
SMALL_BODY_BYTES_MAX = 4096
"""An empty socket takes a response of this size whole, so that closing it loses nothing."""
_SCRIPT = f"""\
local since = {{}}
function envoy_on_request(call)
  local stream = call:streamInfo()
  local caller = stream:downstreamDirectRemoteAddress()
  local is_http2 = stream:protocol() == "HTTP/2"
  since[caller] = since[caller] or os.time()
  local is_overdue = os.time() - since[caller] >= {CALLER_CONNECTION_S_MAX}
  if is_http2 or is_overdue then
    stream:drainConnectionUponCompletion()
  end
  if is_http2 and is_overdue then
    call:respond({{[":status"] = "503"}})
  end
end
function envoy_on_response(call)
  local stream = call:streamInfo()
  local length = tonumber(call:headers():get("content-length") or "")
  if stream:protocol() == "HTTP/2" or (length and length <= {SMALL_BODY_BYTES_MAX}) then
    stream:drainConnectionUponCompletion()
    since[stream:downstreamDirectRemoteAddress()] = nil
  end
end
"""
"""Envoy begins to drain with the response, which an HTTP/2 caller could avoid by cancelling each request.

When Envoy closes an HTTP/1 connection, it discards what the caller has not read after a pause of one second
(`profile.linger`). So a larger response leaves the connection open for a while. Our callers learn of the same
change meanwhile, and close it themselves once they have the whole response (`proxycfg.pools`).
"""


def guarded_listeners(resources: ResourceSet) -> list[XdsResource]:
    """Returns the listeners that check HTTP requests, unless further chains could make them too large."""
    mark = RBAC_FILTER.encode()
    listeners = resources.of_type(LISTENER).values()
    return [
        row for row in listeners if len(row.body) < RESOURCE_BYTES_MAX // 3 and mark in row.body
    ]


def keep_callers(resources: ResourceSet, assembly: Assembly) -> ResourceSet:
    """Returns the resources of a sidecar or terminating gateway with renewal filters.

    Use an assembly of its own.
    """
    secrets = {name: row.version for name, row in resources.of_type(SECRET).items()}
    for listener in guarded_listeners(resources):
        assembly.add(listener.name, _listener, listener, secrets, "")
    added = assembly.finish()
    merged = {url: {**resources.of_type(url), **added.of_type(url)} for url in (LISTENER, FILTER)}
    problems = resources.problems + added.problems
    return replace(resources, by_type={**resources.by_type, **merged}, problems=problems)


def _listener(resource: XdsResource, secrets: Mapping[str, str], salt: str) -> list[XdsResource]:
    """Returns the listener, and then its renewal filters."""
    listener = Listener.FromString(resource.body)
    names = set()
    for chain in list(listener.filter_chains):
        if settings := _settings(chain, secrets):
            name = RENEWAL_PREFIX + digest_of(settings + salt.encode(), 12)
            names.add(name)
            _add_renewal(_chain_for_pools(listener, chain), name)
    filters = [
        XdsResource.of(name, TypedExtensionConfig(name=name, typed_config=pack(Lua())))
        for name in sorted(names)
    ]
    fallback = None
    if resource.fallback:
        # It may equal an earlier version of the listener, whose connections must not count as current.
        fallback, *others = _listener(resource.fallback, secrets, resource.version)
        filters += others
    kept = XdsResource.of(resource.name, listener)
    return [replace(kept, fallback=fallback, problems=resource.problems), *filters]


def _settings(chain: FilterChain, secrets: Mapping[str, str]) -> bytes | None:
    """Returns what a chain's open connections keep, or None unless they age. Leases cover the callers."""
    manager = HttpConnectionManager()
    if not any(entry.typed_config.Unpack(manager) for entry in chain.filters):
        return None
    context = DownstreamTlsContext()
    chain.transport_socket.typed_config.Unpack(context)
    common = context.common_tls_context
    anchors = common.combined_validation_context.validation_context_sds_secret_config.name
    if not (manager.http1_safe_max_connection_duration and anchors in secrets):
        return None
    filters = [encode(entry) for entry in chain.filters if not entry.name.endswith(".rbac")]
    return b"".join([*filters, encode(common.tls_params), secrets[anchors].encode()])


def _chain_for_pools(listener: Listener, chain: FilterChain) -> FilterChain:
    """Adds a copy of a chain that Consul's callers use, because only its age moves their connections.

    Envoy counts connections for each chain, so a chain with a limit gets no copy.
    """
    has_limit = any(entry.name.endswith(".connection_limit") for entry in chain.filters)
    hints = chain.filter_chain_match.application_protocols
    if has_limit or (hints and NO_HINT not in hints):
        return chain
    copy = listener.filter_chains.add()
    copy.CopyFrom(chain)
    copy.name += f"~{pools.POOL_HINT}"
    copy.filter_chain_match.application_protocols[:] = [pools.POOL_HINT]
    return copy


def _add_renewal(chain: FilterChain, name: str) -> None:
    closing = pack(Lua(default_source_code={"inline_string": _SCRIPT}))
    renewal = HttpFilter(
        name=name,
        config_discovery={
            "config_source": FROM_AGENT,
            "type_urls": [closing.type_url],
            "default_config": closing,
            "apply_default_config_without_warming": True,  # No denial waits for the resource.
        },
    )
    for manager in edit_configs(chain.filters, HttpConnectionManager):
        manager.http_filters.insert(0, renewal)  # It must also see the requests that are denied.
        manager.common_http_protocol_options.max_connection_duration.FromSeconds(CONNECTION_S_MAX)
