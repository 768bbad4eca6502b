"""The field numbers of the protobuf messages in which Consul 1.16 streams its rows.

`wire.protobuf.Schema` explains the notation. Names are those of the rows in msgpack. Namespaces and
partitions of rows have no number here, because the community edition leaves them empty.
"""

from __future__ import annotations

from proconsul.wire.protobuf import Schema

CATALOG = {
    "Instance": "Node:Node Service:Service Checks:Check",
    "Indexes": "CreateIndex ModifyIndex",
    "Node": "ID Node Address Datacenter TaggedAddresses{} Meta{} :Indexes Partition PeerName"
    " Locality:Locality",
    "Locality": "Region Zone",
    "Service": "Kind ID Service Tags Address Meta{} Port Weights:Weights EnableTagOverride"
    " 11 Proxy:Proxy Connect:Connect LocallyRegisteredAsSidecar :Indexes TaggedAddresses{}:Address"
    " 17 SocketPath PeerName Locality:Locality",
    "Weights": "Passing Warning",
    "Address": "Address Port",
    "Connect": "Native 4 PeerMeta:PeerMeta",
    "PeerMeta": "SNI SpiffeID Protocol",
    "Proxy": "DestinationServiceName DestinationServiceID LocalServiceAddress LocalServicePort"
    " Config:json Upstreams:Upstream MeshGateway:Mode Expose:Expose Mode TransparentProxy:Transparent"
    " LocalServiceSocketPath EnvoyExtensions:Extension AccessLogs:AccessLogs",
    "Upstream": "DestinationType DestinationNamespace DestinationName Datacenter LocalBindAddress"
    " LocalBindPort Config:json MeshGateway:Mode CentrallyConfigured LocalBindSocketPath"
    " LocalBindSocketMode DestinationPartition DestinationPeer",
    "Mode": "Mode",
    "Expose": "Checks Paths:ExposePath",
    "ExposePath": "ListenerPort Path LocalPathPort Protocol ParsedFromCheck",
    "Transparent": "OutboundListenerPort DialedDirectly",
    "Extension": "Name Required Arguments:json ConsulVersion EnvoyVersion",
    "AccessLogs": "Enabled DisableListenerLogs Type Path JSONFormat TextFormat",
    "Check": "Node CheckID Name Status Notes Output ServiceID ServiceName ServiceTags"
    " Definition:Definition :Indexes Type 14 ExposedPort Interval Timeout PeerName",
    "Definition": "HTTP TLSSkipVerify Header{}:strings Method TCP Interval:duration Timeout:duration"
    " DeregisterCriticalServiceAfter:duration OutputMaxSize ScriptArgs DockerContainerID Shell GRPC"
    " GRPCUseTLS AliasNode AliasService TTL:duration Body TLSServerName H2PING H2PingUseTLS"
    " DisableRedirects UDP OSService TCPUseTLS",
}

_LIMITS = "MaxConnections MaxPendingRequests MaxConcurrentRequests"
_TLS = "TLSMinVersion TLSMaxVersion CipherSuites"

CONFIG_ENTRIES = {
    "mesh": "TransparentProxy:MeshTransparent TLS:MeshTLS HTTP:MeshHTTP Meta{} Peering:MeshPeering"
    " AllowEnablingPermissiveMutualTLS Hash",
    "MeshTransparent": "MeshDestinationsOnly",
    "MeshTLS": "Incoming:TLS Outgoing:TLS",
    "TLS": _TLS,
    "MeshHTTP": "SanitizeXForwardedClientCert",
    "MeshPeering": "PeerThroughMeshGateways",

    "service-resolver": "DefaultSubset Subsets{}:Subset Redirect:Redirect Failover{}:Failover"
    " ConnectTimeout:duration LoadBalancer:Balancer Meta{} RequestTimeout:duration"
    " PrioritizeByLocality:Mode Hash",
    "Subset": "Filter OnlyPassing",
    "Redirect": "Service ServiceSubset Namespace Partition Datacenter Peer SamenessGroup",
    "Failover": "Service ServiceSubset Namespace Datacenters Targets:Target Policy:FailoverPolicy"
    " SamenessGroup",
    "Target": "Service ServiceSubset Partition Namespace Datacenter Peer",
    "FailoverPolicy": "Mode Regions",
    "Balancer": "Policy RingHashConfig:Ring LeastRequestConfig:LeastRequest HashPolicies:HashPolicy",
    "Ring": "MinimumRingSize MaximumRingSize",
    "LeastRequest": "ChoiceCount",
    "HashPolicy": "Field FieldValue CookieConfig:Cookie SourceIP Terminal",
    "Cookie": "Session TTL:duration Path",

    "ingress-gateway": "TLS:IngressTLS Listeners:IngressListener Meta{} Defaults:IngressDefaults Hash",
    "IngressTLS": f"Enabled SDS:SDS {_TLS}",
    "SDS": "ClusterName CertResource",
    "IngressListener": "Port Protocol Services:IngressService TLS:IngressTLS",
    "IngressDefaults": f"{_LIMITS} PassiveHealthCheck:Outliers",
    "IngressService": "Name Hosts TLS:ServiceTLS RequestHeaders:Headers ResponseHeaders:Headers Meta{}"
    f" 8 {_LIMITS} PassiveHealthCheck:Outliers",
    "ServiceTLS": "SDS:SDS",
    "Headers": "Add{} Set{} Remove",
    "Outliers": "Interval:duration MaxFailures EnforcingConsecutive5xx MaxEjectionPercent"
    " BaseEjectionTime:duration",

    "service-intentions": "Sources:Source Meta{} JWT:JWT Hash",
    "Source": "Name Action:deny|allow Permissions:Permission Precedence LegacyID Type:consul|"
    " Description LegacyMeta{} LegacyCreateTime:time LegacyUpdateTime:time 12 Peer SamenessGroup",
    "Permission": "Action:deny|allow HTTP:HTTPPermission JWT:JWT",
    "HTTPPermission": "PathExact PathPrefix PathRegex Header:HeaderPermission Methods",
    "HeaderPermission": "Name Present Exact Prefix Suffix Regex Invert",
    "JWT": "Providers:JWTProvider",
    "JWTProvider": "Name VerifyClaims:Claim",
    "Claim": "Path Value",

    "service-defaults": "Protocol Mode:|transparent|direct TransparentProxy:Transparent"
    " MeshGateway:GatewayMode Expose:Expose ExternalSNI UpstreamConfig:Upstreams Destination:Destination"
    " MaxInboundConnections LocalConnectTimeoutMs LocalRequestTimeoutMs BalanceInboundConnections Meta{}"
    " EnvoyExtensions:Extension MutualTLSMode:|strict|permissive 17 Hash",
    "GatewayMode": "Mode:|none|local|remote",
    "Upstreams": "Overrides:UpstreamSettings Defaults:UpstreamSettings",
    "UpstreamSettings": "Name 3 EnvoyListenerJSON EnvoyClusterJSON Protocol ConnectTimeoutMs Limits:Limits"
    " PassiveHealthCheck:Outliers MeshGateway:GatewayMode BalanceOutboundConnections Peer",
    "Limits": _LIMITS,
    "Destination": "Addresses Port",

    "jwt-provider": "JSONWebKeySet:KeySet Issuer Audiences Locations:Location Forwarding:Forwarding"
    " CacheConfig:Cache Meta{} ClockSkewSeconds Hash",
    "KeySet": "Local:LocalKeys Remote:RemoteKeys",
    "LocalKeys": "JWKS Filename",
    "RemoteKeys": "URI RequestTimeoutMs CacheDuration:duration FetchAsynchronously RetryPolicy:Retries"
    " JWKSCluster:KeyCluster",
    "Retries": "NumRetries RetryPolicyBackOff:BackOff",
    "BackOff": "BaseInterval:duration MaxInterval:duration",
    "KeyCluster": "DiscoveryType TLSCertificates:KeyTLS ConnectTimeout:duration",
    "KeyTLS": "CaCertificateProviderInstance:CAProvider TrustedCA:TrustedCA",
    "CAProvider": "InstanceName CertificateName",
    "TrustedCA": "Filename EnvironmentVariable InlineString InlineBytes",
    "Location": "Header:HeaderLocation QueryParam:Name Cookie:Name",
    "HeaderLocation": "Name ValuePrefix Forward",
    "Name": "Name",
    "Forwarding": "HeaderName PadForwardPayloadHeader",
    "Cache": "Size",
}  # fmt: skip

SCHEMA = Schema(CATALOG | CONFIG_ENTRIES)
