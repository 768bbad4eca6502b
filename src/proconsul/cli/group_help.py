"""The help of groups such as `acl` or `kv`, which is shown above the list of their commands."""

GROUP_HELP: dict[str, str] = {
    "acl": """
  Manages permissions. A policy is a set of rules, and tokens are linked to policies
  and roles. Requests contain a token's SecretID.

  Create the first token, which may do everything:

      $ proconsul acl bootstrap

  Let a program write its part of the keys:

      $ proconsul acl policy create -name web-config -rules 'key_prefix "web/" { policy = "write" }'
      $ proconsul acl token create -description "Web" -policy-name web-config

  Give the agent the token for its own work:

      $ proconsul acl set-agent-token agent 0bc6bc46-f25e-4262-b2d9-ffbe1d96be6f""",
    "acl auth-method": """
  Manages the ways to log in.

      $ proconsul acl auth-method list""",
    "acl binding-rule": """
  Manages the permissions that a login grants.

      $ proconsul acl binding-rule list""",
    "acl templated-policy": """
  Shows built-in rules that tokens and roles can use without a policy.

      $ proconsul acl templated-policy list
      $ proconsul acl token create -templated-policy builtin/service -var name:web""",
    "acl policy": """
  Manages policies: named sets of rules.

      $ proconsul acl policy create -name web-config -rules 'key_prefix "web/" { policy = "write" }'
      $ proconsul acl policy read -name web-config
      $ proconsul acl policy list""",
    "acl role": """
  Manages roles: sets of policies that many tokens share.

      $ proconsul acl role create -name on-call -policy-name operators
      $ proconsul acl role list""",
    "acl token": """
  Manages tokens. Commands identify a token by its AccessorID, of which the beginning
  is enough. Requests contain its SecretID.

      $ proconsul acl token create -description "Deployments" -policy-name web-config
      $ proconsul acl token read -id 986193
      $ proconsul acl token delete -id 986193""",
    "catalog": """
  Shows what is registered in a datacenter, on all its nodes.

      $ proconsul catalog datacenters
      $ proconsul catalog nodes -service web
      $ proconsul catalog services -tags""",
    "config": """
  Manages config entries: settings of services and proxies that apply in all
  datacenters.

      $ proconsul config write web.hcl
      $ proconsul config read -kind service-defaults -name web
      $ proconsul config list -kind service-defaults""",
    "connect": """
  Runs sidecars and gateways, and manages the certificates of services.

      $ proconsul connect envoy -sidecar-for web
      $ proconsul connect envoy -gateway=mesh -register -expose-servers -address 10.0.0.5:8443
      $ proconsul connect ca get-config""",
    "connect ca": """
  Shows and changes the certificate authority that signs the certificates of
  services.

      $ proconsul connect ca get-config > ca.json
      $ proconsul connect ca set-config -config-file ca.json""",
    "federation": """
  Shows whether the other datacenters can be reached, and if not, why.

      $ proconsul federation status""",
    "intention": """
  Manages which services may connect to which.

      $ proconsul intention create web db
      $ proconsul intention check web db
      $ proconsul intention match db""",
    "kv": """
  Reads and writes keys.

      $ proconsul kv put web/connections 5
      $ proconsul kv get web/connections
      $ proconsul kv get -recurse web/
      $ proconsul kv delete web/connections""",
    "mesh": """
  Explains how a call from one service to another travels, or why it fails.

      $ proconsul mesh why web api""",
    "migrate": """
  Checks a datacenter of Consul before its agents are replaced.

      $ proconsul migrate check -config-dir /etc/consul.d""",
    "operator": """
  Manages the servers themselves. With ACLs this needs a token with permission for
  `operator`. Any agent of the datacenter can be asked.

      $ proconsul operator raft list-peers
      $ proconsul operator autopilot get-config""",
    "operator autopilot": """
  Shows and changes how the leader admits new servers and removes dead ones.

      $ proconsul operator autopilot get-config
      $ proconsul operator autopilot set-config -cleanup-dead-servers=false""",
    "operator raft": """
  Shows which servers vote, and removes one that is gone for good.

      $ proconsul operator raft list-peers""",
    "operator usage": """
  Counts nodes, services and their instances.

      $ proconsul operator usage instances""",
    "troubleshoot": """
  Looks at one Envoy or at the ports of one host. `proconsul mesh why` follows a
  whole call.

      $ proconsul troubleshoot upstreams""",
    "services": """
  Registers services with the local agent, and removes them again. `proconsul
  catalog services` lists those of all nodes.

      $ proconsul services register -name web -port 8080
      $ proconsul services deregister -id web""",
    "snapshot": """
  Saves the state of the servers to a file, and restores it: keys, catalog,
  sessions, prepared queries, intentions and ACLs. With ACLs it needs a token that
  may do everything.

      $ proconsul snapshot save backup.snap
      $ proconsul snapshot inspect backup.snap
      $ proconsul snapshot restore backup.snap""",
    "tls": """
  Creates the certificates for TLS between agents, in the current directory.

      $ proconsul tls ca create
      $ proconsul tls cert create -server -dc dc1 -node s1
      $ proconsul tls cert create -client -dc dc1""",
    "tls ca": """
  Creates the CA whose certificates agents accept.

      $ proconsul tls ca create""",
    "tls cert": """
  Creates certificates that the CA in the current directory signs.

      $ proconsul tls cert create -server -dc dc1 -node s1
      $ proconsul tls cert create -client -dc dc1""",
}
