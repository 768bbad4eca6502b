"""Makes the HTTP requests for a device look like those of a browser on the device's own network.

Devices have small buffers, compare `Origin` with `Host`, and redirect to their own address. So the last hop
drops the headers that proxies have added, and translates between the caller's name for the device and the
device's own. Bodies never change. Terminating gateways do none of this.

The script is a filter of the device's cluster, and not of its listener. It therefore runs after all rules,
authorizers and routes, which see the caller's request. All devices share one Lua state in each
thread, since a state of its own would cost each device about 115 KB there.

A redirect becomes a path without a host, because no proxy knows the scheme by which `connect dial` or an
SSH client is reached. The scheme of `Origin` is not compared for the same reason.
"""

from envoy.config.cluster.v3.cluster_pb2 import Cluster
from envoy.config.core.v3.base_pb2 import HeaderValue
from envoy.extensions.filters.http.header_mutation.v3.header_mutation_pb2 import HeaderMutation
from envoy.extensions.filters.http.lua.v3.lua_pb2 import Lua
from envoy.extensions.filters.http.upstream_codec.v3.upstream_codec_pb2 import UpstreamCodec
from envoy.extensions.upstreams.http.v3.http_protocol_options_pb2 import HttpProtocolOptions

from proconsul.mesh.envoy.clusters import set_pool_options
from proconsul.mesh.envoy.external_target import ExternalTarget
from proconsul.mesh.envoy.resources import XdsResource, digest_of, pack
from proconsul.util.address import is_ip

_DIALLED_HEADER = "x-proconsul-dialled"
"""Tells the script the IP address and port behind a host name. It never leaves the proxy."""
_SHARED_VM_ID = b"\x4a"
"""The tag of the string field 9, `Lua.shared_vm_id`. Envoy 1.40 has it, but `xds-protos` does not yet."""
_SCRIPT = r"""
local DEFAULT_PORTS = {http = 80, https = 443}
local UUID = "^" .. ("%x"):rep(8) .. ("%-%x%x%x%x"):rep(3) .. "%-" .. ("%x"):rep(12) .. "$"

-- Returns the eight groups of an IPv6 address, without leading zeros.
local function expand(address)
  local _, groups = address:gsub("[^:]+", "")
  local whole = address:gsub("::", ":" .. ("0:"):rep(8 - groups))
  return (whole:gsub("^:", ""):gsub(":$", ""):gsub("%f[%x]0+(%x)", "%1"))
end

-- Returns one spelling for all authorities with the same host and port.
local function endpoint(scheme, authority)
  local host, port = authority:match("^(.*):(%d*)$")
  host = (host or authority):lower():gsub("%.$", ""):gsub("^%[([%x:]+)%]$", expand)
  return host .. " " .. (tonumber(port) or DEFAULT_PORTS[scheme])
end

-- Returns the scheme, the endpoint and the rest of a URL, or nil unless it is one of HTTP with a host.
local function split(url)
  local scheme, authority, rest = url:match("^(%a+)://([^/?#]*)(.*)$")
  scheme = scheme and scheme:lower()
  if DEFAULT_PORTS[scheme] then
    return scheme, endpoint(scheme, authority), rest
  end
end

-- Replaces each value of a header by the result of `translate`, unless that is nil.
local function rewrite(headers, name, translate)
  local values = {}
  for index = 1, headers:getNumValues(name) do
    local value = headers:getAtIndex(name, index - 1)
    values[index] = translate(value) or value
  end
  headers:remove(name)
  for _, value in ipairs(values) do
    headers:add(name, value)
  end
end

local function remove_proxy_headers(headers)
  local names = {"x-forwarded-client-cert", "x-forwarded-proto"}
  if headers:get("x-envoy-external-address") then -- The edge has set both.
    table.insert(names, "x-forwarded-for")
  end
  if (headers:get("x-request-id") or ""):match(UUID) then -- Any other form is the caller's own.
    table.insert(names, "x-request-id")
  end
  for name in pairs(headers) do
    if name:match("^x%-envoy%-") then
      table.insert(names, name)
    end
  end
  for _, name in ipairs(names) do
    headers:remove(name)
  end
end

function envoy_on_request(handle)
  local headers = handle:headers()
  local device = handle:filterContext():get("device")
  local host = headers:get(":authority")

  -- Returns the device's own URL for one that has the request's host, and the part after the host.
  local function follow_host(url)
    local scheme, named, rest = split(url)
    if scheme and named == endpoint(scheme, host) then
      return device.scheme .. "://" .. device.authority .. rest, rest
    end
  end

  rewrite(headers, "referer", follow_host)
  rewrite(headers, "origin", function(origin)
    local own, rest = follow_host(origin)
    return rest == "" and own or nil
  end)
  headers:replace(":authority", device.authority)
  if not device.proxy_headers then
    remove_proxy_headers(headers)
  end
end

function envoy_on_response(handle)
  local headers = handle:headers()
  local device = handle:filterContext():get("device")
  local is_device = {}
  for _, name in ipairs({device.authority, device.address, headers:get(device.dialled_header)}) do
    is_device[endpoint(device.scheme, name)] = true
  end
  headers:remove(device.dialled_header)

  -- Another scheme or port is another server, and its path would redirect to itself for ever.
  local function as_path(url)
    local scheme, named, rest = split((url:gsub("^//", device.scheme .. "://")))
    if scheme == device.scheme and is_device[named] then
      local path = "/" .. rest:gsub("^/", "")
      return path:match("^/[/\\%s]") and "/." .. path or path -- Browsers read //name as a host.
    end
  end

  rewrite(headers, "location", as_path)
  rewrite(headers, "content-location", as_path)
  rewrite(headers, "refresh", function(refresh)
    local delay, url = refresh:match("^([%d.]+%s*[;,]%s*[Uu][Rr][Ll]%s*=%s*['\"]?)(.*)$")
    local path = url and as_path(url)
    return path and delay .. path
  end)
end
"""


def adapted_to_device(resource: XdsResource, device: ExternalTarget) -> XdsResource:
    """Returns an HTTP cluster with the filters that translate requests and responses for the device."""
    cluster = Cluster.FromString(resource.body)
    packed = cluster.typed_extension_protocol_options[HttpProtocolOptions.DESCRIPTOR.full_name]
    options = HttpProtocolOptions.FromString(packed.value)
    add = options.http_filters.add
    add(name="proconsul.device", typed_config=pack(_script_filter(device)))
    if not is_ip(device.host):  # A response passes the filters from the last to the first.
        add(name="proconsul.dialled", typed_config=pack(_name_dialled_address()))
    add(name="envoy.filters.http.upstream_codec", typed_config=pack(UpstreamCodec()))
    set_pool_options(cluster, options)
    return XdsResource.of(resource.name, cluster)


def _name_dialled_address() -> HeaderMutation:
    header = HeaderValue(key=_DIALLED_HEADER, value="%UPSTREAM_REMOTE_ADDRESS%")
    mutation = HeaderMutation()
    mutation.mutations.response_mutations.add(
        append={"header": header, "append_action": "OVERWRITE_IF_EXISTS_OR_ADD"}
    )
    return mutation


def _script_filter(device: ExternalTarget) -> Lua:
    """The device's names are data and not code, because any token for a service can register them."""
    script = Lua(default_source_code={"inline_string": _SCRIPT})
    script.filter_context["device"] = {
        "scheme": device.scheme,
        "authority": device.authority,
        "address": device.address,
        "dialled_header": _DIALLED_HEADER,
        "proxy_headers": device.proxy_headers,
    }
    # A retired cluster may still run the script of an earlier release.
    name = f"proconsul.device.{digest_of(_SCRIPT.encode(), 8)}".encode()
    script.MergeFromString(_SHARED_VM_ID + bytes([len(name)]) + name)
    return script
