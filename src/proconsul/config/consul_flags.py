"""The flags that we share with Consul. If one is repeated, the last value wins, as in Go.

Scripts and wrappers rely on that, as when they put a default `-token` before the caller's arguments. Every
flag that is not listed here refuses a second value, so a new flag of ours needs no entry. Nor does a flag
that collects its values.
"""

_OF_HTTP_CLIENT = (
    "ca-file ca-path client-cert client-key datacenter http-addr namespace partition stale tls-server-name"
    " token token-file"
)
"""Our own commands take these too."""
# fmt: off
BY_COMMAND = {
    "acl auth-method create": (
        "config description display-name format kubernetes-ca-cert kubernetes-host"
        " kubernetes-service-account-jwt max-token-ttl meta name token-locality token-name-format type"
    ),
    "acl auth-method delete": "name",
    "acl auth-method list": "format meta",
    "acl auth-method read": "format meta name",
    "acl auth-method update": (
        "config description display-name format kubernetes-ca-cert kubernetes-host"
        " kubernetes-service-account-jwt max-token-ttl meta name no-merge token-locality token-name-format"
    ),
    "acl binding-rule create": "bind-name bind-type description format meta method selector",
    "acl binding-rule delete": "id",
    "acl binding-rule list": "format meta method",
    "acl binding-rule read": "format id meta",
    "acl binding-rule update": "bind-name bind-type description format id meta no-merge selector",
    "acl bootstrap": "format",
    "acl policy create": "description format from-token meta name rules token-secret",
    "acl policy delete": "id name",
    "acl policy list": "format meta",
    "acl policy read": "format id meta name",
    "acl policy update": "description format id meta name no-merge rules",
    "acl role create": "description format meta name templated-policy templated-policy-file",
    "acl role delete": "id name",
    "acl role list": "format meta",
    "acl role read": "format id meta name",
    "acl role update": (
        "append-templated-policy append-templated-policy-file description format id meta name no-merge"
        " replace-templated-policy replace-templated-policy-file"
    ),
    "acl templated-policy list": "format",
    "acl templated-policy preview": "file format name",
    "acl templated-policy read": "format meta name",
    "acl token clone": "accessor-id description format id",
    "acl token create": (
        "accessor description expires-ttl format local meta name secret templated-policy"
        " templated-policy-file"
    ),
    "acl token delete": "accessor-id id",
    "acl token list": "format meta",
    "acl token read": "accessor-id expanded format id meta self",
    "acl token update": (
        "accessor-id append-templated-policy append-templated-policy-file description format id"
        " merge-node-identities merge-policies merge-roles merge-service-identities meta name"
        " replace-templated-policy replace-templated-policy-file upgrade-legacy"
    ),
    "acl translate-rules": "token-accessor token-secret",
    "agent": (
        "advertise advertise-wan alt-domain auto-reload-config bind bootstrap bootstrap-expect"
        " check_output_max_size client config-format data-dir datacenter default-query-time dev"
        " disable-host-node-id disable-keyring-file dns-port domain enable-local-script-checks"
        " enable-script-checks encrypt grpc-port grpc-tls-port http-port https-port log-file log-json"
        " log-level log-rotate-bytes log-rotate-duration log-rotate-max-files max-query-time node node-id"
        " non-voting-server pid-file protocol raft-protocol read-replica rejoin retry-interval"
        " retry-interval-wan retry-max retry-max-wan segment serf-lan-bind serf-lan-port serf-wan-bind"
        " serf-wan-port server server-port syslog token-dirs ui ui-content-path ui-dir"
    ),
    "catalog nodes": "detailed filter near service",
    "catalog services": "node tags",
    "config delete": "cas filename kind modify-index name",
    "config list": "filter kind",
    "config read": "kind name",
    "config write": "cas modify-index",
    "connect ca set-config": "config-file force-without-cross-signing",
    "connect envoy": (
        "address admin-access-log-path admin-bind bootstrap deregister-after-critical"
        " enable-config-gen-logging envoy-binary envoy-ready-bind-address envoy-ready-bind-port"
        " envoy-version expose-servers gateway grpc-addr grpc-ca-file grpc-ca-path"
        " ignore-envoy-compatibility mesh-gateway no-central-config node-name omit-deprecated-tags"
        " prometheus-backend-port prometheus-ca-file prometheus-ca-path prometheus-cert-file"
        " prometheus-key-file prometheus-scrape-path proxy-id register service sidecar-for wan-address"
    ),
    "connect expose": "ingress-gateway port protocol service",
    "connect proxy": (
        "listen log-json log-level pprof-addr proxy-id register register-id service service-addr"
        " sidecar-for"
    ),
    "connect redirect-traffic": (
        "consul-dns-ip consul-dns-port netns node-name proxy-id proxy-inbound-port proxy-outbound-port"
        " proxy-uid"
    ),
    "debug": "archive duration interval output since",
    "event": "name node service tag",
    "exec": "node prefix service shell tag verbose wait wait-repl",
    "force-leave": "prune wan",
    "intention create": "allow deny file replace",
    "intention match": "destination source",
    "join": "wan",
    "keyring": "install list list-primary local-only relay-factor remove use",
    "kv delete": "cas modify-index recurse",
    "kv get": "base64 detailed keys recurse separator",
    "kv import": "prefix",
    "kv put": "acquire base64 cas flags modify-index release session",
    "lock": "child-exit-code monitor-retry n name pass-stdin shell timeout try verbose",
    "login": (
        "aws-auto-bearer-token bearer-token-file method oidc-callback-listen-addr token-sink-file type"
    ),
    "maint": "disable enable reason service",
    "members": "detailed filter segment status wan",
    "monitor": "log-json log-level",
    "operator autopilot set-config": (
        "cleanup-dead-servers disable-upgrade-migration last-contact-threshold max-trailing-logs min-quorum"
        " redundancy-zone-tag server-stabilization-time upgrade-version-tag"
    ),
    "operator autopilot state": "format",
    "operator raft remove-peer": "address id",
    "operator raft transfer-leader": "id",
    "operator usage instances": "all-datacenters billable connect",
    "peering delete": "name",
    "peering establish": "name peering-token",
    "peering exported-services": "format name",
    "peering generate-token": "format name server-external-addresses",
    "peering list": "format",
    "peering read": "format name",
    "rtt": "wan",
    "services deregister": "id",
    "services export": "consumer-partitions consumer-peers name",
    "services exported-services": "filter format",
    "services imported-services": "filter format",
    "services register": "address id kind name port socket",
    "snapshot inspect": "format kvdepth kvdetails kvfilter",
    "snapshot save": "append-filename",
    "tls ca create": "cluster-id common-name days domain name-constraint",
    "tls cert create": "ca cli client days dc domain key node server",
    "troubleshoot ports": "host ports",
    "troubleshoot proxy": "envoy-admin-endpoint upstream-envoy-id upstream-ip",
    "troubleshoot upstreams": "envoy-admin-endpoint",
    "validate": "config-format quiet",
    "version": "format",
    "watch": "filter key name passingonly prefix service shell state type",
}
# fmt: on


def consul_flags(command: str, *, calls_agent: bool = False) -> list[str]:
    """Returns the names of Consul's flags in a command such as "kv put".

    A command that calls no agent may have a flag of its own with a name such as `tls-server-name`.
    """
    return f"{BY_COMMAND.get(command, '')} {_OF_HTTP_CLIENT if calls_agent else ''}".split()
