"""The groups of commands, such as `acl` or `kv`.

The first line of each text is its summary. The rest is shown above the list of its commands.
"""

GROUPS: dict[str, str] = {
    "acl": """Interact with Consul's ACLs
  Manages permissions. A policy is a set of rules, and tokens are linked to policies
  and roles. Requests contain a token's SecretID.

  Create the first token, which may do everything:

      $ proconsul acl bootstrap

  Let a program write its part of the keys:

      $ proconsul acl policy create -name web-config -rules 'key_prefix "web/" { policy = "write" }'
      $ proconsul acl token create -description "Web" -policy-name web-config

  Give the agent the token for its own work:

      $ proconsul acl set-agent-token agent 0bc6bc46-f25e-4262-b2d9-ffbe1d96be6f""",
    "acl auth-method": """Manage ACL auth methods
  Manages the ways to log in.

      $ proconsul acl auth-method list""",
    "acl binding-rule": """Manage ACL binding rules
  Manages the permissions that a login grants.

      $ proconsul acl binding-rule list""",
    "acl templated-policy": """Look at the built-in templates for policies
  Shows built-in rules that tokens and roles can use without a policy.

      $ proconsul acl templated-policy list
      $ proconsul acl token create -templated-policy builtin/service -var name:web""",
    "acl policy": """Manage Consul's ACL policies
  Manages policies: named sets of rules.

      $ proconsul acl policy create -name web-config -rules 'key_prefix "web/" { policy = "write" }'
      $ proconsul acl policy read -name web-config
      $ proconsul acl policy list""",
    "acl role": """Manage Consul's ACL roles
  Manages roles: sets of policies that many tokens share.

      $ proconsul acl role create -name on-call -policy-name operators
      $ proconsul acl role list""",
    "acl token": """Manage Consul's ACL tokens
  Manages tokens. Commands identify a token by its AccessorID, of which the beginning
  is enough. Requests contain its SecretID.

      $ proconsul acl token create -description "Deployments" -policy-name web-config
      $ proconsul acl token read -id 986193
      $ proconsul acl token delete -id 986193""",
    "catalog": """Interact with the catalog
  Shows what is registered in a datacenter, on all its nodes.

      $ proconsul catalog datacenters
      $ proconsul catalog nodes -service web
      $ proconsul catalog services -tags""",
    "config": """Interact with centralized configuration
  Manages config entries: settings of services and proxies that apply in all
  datacenters.

      $ proconsul config write web.hcl
      $ proconsul config read -kind service-defaults -name web
      $ proconsul config list -kind service-defaults
      $ proconsul config apply policy""",
    "connect": """Interact with the service mesh
  Runs sidecars and gateways, and manages the certificates of services.

      $ proconsul connect envoy -sidecar-for web
      $ proconsul connect envoy -gateway=mesh -register -expose-servers -address 10.0.0.5:8443
      $ proconsul connect ca get-config""",
    "connect ca": """Interact with the certificate authority of the service mesh
  Shows and changes the certificate authority that signs the certificates of
  services.

      $ proconsul connect ca get-config > ca.json
      $ proconsul connect ca set-config -config-file ca.json
      $ proconsul connect ca rotate""",
    "federation": """Invite, inspect and remove datacenters
  Manages the datacenters of the federation, and shows whether they can be reached.

      $ proconsul federation status
      $ proconsul federation invite -branch shop7
      $ proconsul federation site""",
    "intention": """Interact with the intentions of the service mesh
  Manages which services may connect to which.

      $ proconsul intention create web db
      $ proconsul intention check web db
      $ proconsul intention match db""",
    "kv": """Interact with the key-value store
  Reads and writes keys.

      $ proconsul kv put web/connections 5
      $ proconsul kv get web/connections
      $ proconsul kv get -recurse web/
      $ proconsul kv delete web/connections""",
    "machines": """Manage enrolled machines
  Shows which machines belong to the federation, grants them service names, and ends
  the access of one.

      $ proconsul machines list
      $ proconsul machines revoke dc2/web7""",
    "mesh": """Look at calls between services
  Shows the current calls, and explains how one travels or why it fails.

      $ proconsul mesh top
      $ proconsul mesh why web api""",
    "migrate": """Prepares the replacement of Consul
  Checks a datacenter of Consul before its agents are replaced.

      $ proconsul migrate check -config-dir /etc/consul.d""",
    "operator": """Provides cluster-level tools for Consul operators
  Manages the servers themselves. With ACLs this needs a token with permission for
  `operator`. Any agent of the datacenter can be asked.

      $ proconsul operator raft list-peers
      $ proconsul operator autopilot get-config""",
    "operator autopilot": """Provides tools for modifying Autopilot configuration
  Shows and changes how the leader admits new servers and removes dead ones.

      $ proconsul operator autopilot get-config
      $ proconsul operator autopilot set-config -cleanup-dead-servers=false""",
    "operator raft": """Provides cluster-level tools for Consul operators
  Shows which servers vote, and removes one that is gone for good.

      $ proconsul operator raft list-peers""",
    "operator usage": """Counts what is in the catalog
  Counts nodes, services and their instances.

      $ proconsul operator usage instances""",
    "peering": """Share services with other clusters
  Manages peerings. One cluster generates a token, and the other establishes the
  peering with it. `proconsul services export` then chooses what a peer may see.

      $ proconsul peering generate-token -name acme
      $ proconsul peering list""",
    "troubleshoot": """Look at one Envoy or one host
  Looks at one Envoy or at the ports of one host. `proconsul mesh why` follows a
  whole call.

      $ proconsul troubleshoot upstreams""",
    "people": """Manage the access of people
  Adds colleagues with a ready role, lists them, and ends their tokens, certificates and
  open connections.

      $ proconsul people add -role dial ada
      $ proconsul people remove ada""",
    "services": """Interact with services
  Manages the services of this machine. "add" also gets a token and runs a sidecar,
  and "register" only registers. `proconsul catalog services` lists those of all nodes.

      $ proconsul services add -port 3000 -upstream api web
      $ proconsul services register -name web -port 8080
      $ proconsul services deregister -id web""",
    "snapshot": """Saves, restores and inspects snapshots of Consul server state
  Saves the state of the servers to a file, and restores it: keys, catalog,
  sessions, prepared queries, intentions and ACLs. With ACLs it needs a token that
  may do everything.

      $ proconsul snapshot save backup.snap
      $ proconsul snapshot inspect backup.snap
      $ proconsul snapshot restore backup.snap""",
    "tls": """Builtin helpers for creating CAs and certificates
  Creates the certificates for TLS between agents, in the current directory.

      $ proconsul tls ca create
      $ proconsul tls cert create -server -dc dc1 -node s1
      $ proconsul tls cert create -client -dc dc1""",
    "tls ca": """Helpers for CAs
  Creates the CA whose certificates agents accept.

      $ proconsul tls ca create""",
    "tls cert": """Helpers for certificates
  Creates certificates that the CA in the current directory signs.

      $ proconsul tls cert create -server -dc dc1 -node s1
      $ proconsul tls cert create -client -dc dc1""",
}
