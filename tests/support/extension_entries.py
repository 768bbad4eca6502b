"""Envoy extensions as users write them."""

from typing import Any

type Extension = dict[str, Any]


def lua(body: str = "", *, required: bool = False, **arguments: Any) -> Extension:
    script = f"function envoy_on_request(call) {body} end"
    arguments = {"Listener": "inbound", "Script": script} | arguments
    return {"Name": "builtin/lua", "Required": required, "Arguments": arguments}


def authz(kind: str = "Grpc", target: Any = None, **arguments: Any) -> Extension:
    config = {f"{kind}Service": {"Target": target or {"URI": "127.0.0.1:9191"}}}
    return {"Name": "builtin/ext-authz", "Arguments": {"Config": config} | arguments}


def wasm(code: Any, protocol: str = "http", *, required: bool = False) -> Extension:
    plugin = {"VmConfig": {"Code": code}}
    arguments = {"Protocol": protocol, "ListenerType": "inbound", "PluginConfig": plugin}
    return {"Name": "builtin/wasm", "Required": required, "Arguments": arguments}


def override(resource: str, path: str, value: Any = None, *services: str) -> Extension:
    """`resource` is a direction and a type. Without a value, the field is removed."""
    direction, type_ = resource.split()
    names = [{"Name": name} for name in services]
    selected = {"ResourceType": type_, "TrafficDirection": direction, "Services": names}
    change = {"Op": "remove"} if value is None else {"Op": "add", "Value": value}
    patch = {"ResourceFilter": selected, "Path": path} | change
    return {"Name": "builtin/property-override", "Arguments": {"Patches": [patch]}}


def otel(uri: str, **config: Any) -> Extension:
    config |= {"GrpcService": {"Target": {"URI": uri, "Timeout": "20s"}}}
    return {"Name": "builtin/otel-access-logging", "Arguments": {"Config": config}}


def defaults(name: str, *extensions: Extension, **fields: Any) -> dict[str, Any]:
    """Returns the entry of an HTTP service, or `proxy-defaults` for the name `global`."""
    own = {"Kind": "service-defaults", "Protocol": "http"}
    kind = {"Kind": "proxy-defaults"} if name == "global" else own
    return kind | {"Name": name, "EnvoyExtensions": list(extensions)} | fields
