"""The help of each `acl` command. Tests run every example in it."""

BOOTSTRAP = """
Usage: proconsul acl bootstrap [options] [FILE]

  Creates the first token of a new ACL system. It may do everything. This works
  only once: keep the SecretID that it prints.

      $ proconsul acl bootstrap

  FILE, or - for standard input, has a UUID of your own that becomes the SecretID.

  Later commands take the SecretID from the environment:

      $ export CONSUL_HTTP_TOKEN=5d1b4c7e-3c63-4a9c-8a51-6f8f0b1f9d2e
      $ proconsul acl token list

  If every such token is lost, write the reset index that the refused command
  names to the file acl-bootstrap-reset in the leader's data directory, and run
  the command again."""

SET_AGENT_TOKEN = """
Usage: proconsul acl set-agent-token [options] TYPE TOKEN

  Changes a token that the agent itself uses, while it runs. TOKEN is the
  SecretID, @ and the name of a file, or - for standard input.

  TYPE is one of:

    default      For requests over HTTP and DNS that come without a token, and for
                 the agent's own work if it has no agent token. Without it these
                 requests have the permissions of the anonymous token.
    agent        For the agent's own work, such as registering its node. It needs
                 node:write for that node, which a node identity grants.
    recovery     Allows the agent's own API when no server can be reached to check
                 a token. `master` is its old name.
    replication  On the servers of a secondary datacenter, for copying ACLs, config
                 entries and intentions from the primary.
    dns          For DNS questions, in place of the default token.
    config_file_service_registration
                 For services and checks in configuration files that have no token.

      $ proconsul acl set-agent-token agent 0bc6bc46-f25e-4262-b2d9-ffbe1d96be6f
      $ proconsul acl set-agent-token default @default.token

  The change is lost when the agent is restarted, unless its configuration has
  acl.enable_token_persistence."""

TRANSLATE = """
Usage: proconsul acl translate-rules [options] TRANSLATE

  Prints rules from before Consul 1.4 in the syntax of policies. TRANSLATE is the
  rules themselves, @ and the name of a file, or - for standard input.

      $ proconsul acl translate-rules 'key "" { policy = "write" }'
      $ proconsul acl translate-rules @old-rules.hcl

  The rules of a token that still has its own, by its AccessorID:

      $ proconsul acl translate-rules -token-accessor 429cd746-03d5-4bbb-a83a-18b164171c89"""

METHODS = """
Usage: proconsul acl auth-method list [options]

  Lists the auth methods, by which people and programs log in.

      $ proconsul acl auth-method list"""

METHOD = """
Usage: proconsul acl auth-method read -name NAME [options]

  Shows an auth method and its configuration.

      $ proconsul acl auth-method read -name minikube"""

METHOD_CREATE = """
Usage: proconsul acl auth-method create [options]

  Lets programs log in with the JWTs of an issuer, or with the service accounts of
  Kubernetes. Binding rules decide what they may do.

      $ proconsul acl auth-method create -name ci -type jwt -max-token-ttl 1h \\
          -config '{"JWKSURL": "https://ci.example/keys", "BoundAudiences": ["consul"]}'"""

METHOD_UPDATE = """
Usage: proconsul acl auth-method update [options]

  Changes an auth method. What is not given stays as it is, unless -no-merge is set.
  -config replaces the whole configuration.

      $ proconsul acl auth-method update -name ci -max-token-ttl 15m"""

METHOD_DELETE = """
Usage: proconsul acl auth-method delete [options]

  Deletes an auth method with its binding rules and all tokens that it has issued.

      $ proconsul acl auth-method delete -name ci"""

RULES = """
Usage: proconsul acl binding-rule list [options]

  Lists the rules that say which roles and services a login gets.

      $ proconsul acl binding-rule list
      $ proconsul acl binding-rule list -method minikube"""

RULE = """
Usage: proconsul acl binding-rule read -id ID [options]

  Shows a binding rule. The beginning of its ID is enough if no other has the same.

      $ proconsul acl binding-rule read -id 43cb72df"""

RULE_CREATE = """
Usage: proconsul acl binding-rule create [options]

  Grants an identity, a role or a policy to the logins that match a selector.

      $ proconsul acl binding-rule create -method minikube -bind-type service \\
          -bind-name '${serviceaccount.name}' -selector 'serviceaccount.namespace == shop'"""

RULE_UPDATE = """
Usage: proconsul acl binding-rule update [options]

  Changes a binding rule for later logins. What is not given stays as it is, unless
  -no-merge is set.

      $ proconsul acl binding-rule update -id 43cb72df -bind-type role -bind-name shop"""

RULE_DELETE = """
Usage: proconsul acl binding-rule delete [options]

  Deletes a binding rule. Tokens of earlier logins keep their permissions.

      $ proconsul acl binding-rule delete -id 43cb72df"""

TEMPLATE_LIST = """
Usage: proconsul acl templated-policy list [options]

  Lists the names of the templated policies.

      $ proconsul acl templated-policy list"""

TEMPLATE_READ = """
Usage: proconsul acl templated-policy read [options]

  Shows the purpose and the variables of a templated policy.

      $ proconsul acl templated-policy read -name builtin/dns -meta"""

TEMPLATE_PREVIEW = """
Usage: proconsul acl templated-policy preview [options]

  Shows the rules of a templated policy with these variables.

      $ proconsul acl templated-policy preview -name builtin/service -var name:web"""

POLICY_CREATE = """
Usage: proconsul acl policy create -name NAME [options]

  Creates a policy: rules that tokens and roles can be linked to. The rules are
  given as text, as @ and the name of a file, or as - for standard input.

      $ proconsul acl policy create -name web-config -rules 'key_prefix "web/" { policy = "write" }'
      $ proconsul acl policy create -name operators -description "People on call" -rules @operators.hcl

  A policy that is valid in two datacenters only:

      $ proconsul acl policy create -name west -rules @west.hcl \\
          -valid-datacenter dc1 -valid-datacenter dc2"""

POLICY_READ = """
Usage: proconsul acl policy read [options] POLICY

  Shows a policy with its rules. It is found by its ID, of which the beginning is
  enough, or by its name.

      $ proconsul acl policy read -name operators
      $ proconsul acl policy read -id 0479e93e"""

POLICY_UPDATE = """
Usage: proconsul acl policy update [options]

  Changes a policy. What is not given stays as it is, unless -no-merge is set.

      $ proconsul acl policy update -name operators -rules @operators.hcl

  To change the name, find the policy by its ID:

      $ proconsul acl policy update -id 0479e93e -name on-call"""

POLICY_DELETE = """
Usage: proconsul acl policy delete [options] POLICY

  Deletes a policy. Tokens and roles that are linked to it lose what it allowed.

      $ proconsul acl policy delete -name operators"""

POLICY_LIST = """
Usage: proconsul acl policy list [options]

  Lists the policies without their rules.

      $ proconsul acl policy list"""

ROLE_CREATE = """
Usage: proconsul acl role create -name NAME [options]

  Creates a role: a set of policies and identities that tokens can be linked to.

      $ proconsul acl role create -name on-call -policy-name operators -policy-name web-config

  A service identity allows what an instance of the service and its proxy need:

      $ proconsul acl role create -name shop -service-identity web -service-identity db:dc1,dc2"""

ROLE_READ = """
Usage: proconsul acl role read [options] ROLE

  Shows a role. It is found by its ID, of which the beginning is enough, or by its
  name.

      $ proconsul acl role read -name on-call"""

ROLE_UPDATE = """
Usage: proconsul acl role update [options]

  Changes a role. What is given is added to its policies and identities, unless
  -no-merge is set: then it replaces them.

      $ proconsul acl role update -id 57147d87 -policy-name backup
      $ proconsul acl role update -id 57147d87 -no-merge -name on-call -policy-name backup"""

ROLE_DELETE = """
Usage: proconsul acl role delete [options] -id ROLE

  Deletes a role. Tokens that are linked to it lose what it allowed.

      $ proconsul acl role delete -name on-call"""

ROLE_LIST = """
Usage: proconsul acl role list [options]

  Lists the roles.

      $ proconsul acl role list"""

TOKEN_CREATE = """
Usage: proconsul acl token create [options]

  Creates a token. What it may do comes from the policies, roles and identities
  that it is linked to. Programs use its SecretID, `acl` commands its AccessorID.

      $ proconsul acl token create -description "Deployments" -policy-name web-config
      $ proconsul acl token create -role-name on-call -expires-ttl 8h

  A token for the agent of a node, and one for a service:

      $ proconsul acl token create -description "Agent of n1" -node-identity n1:dc1
      $ proconsul acl token create -description "Web" -service-identity web"""

TOKEN_READ = """
Usage: proconsul acl token read [options] -id TOKENID

  Shows a token by its AccessorID, of which the beginning is enough, or the token
  that the command itself uses.

      $ proconsul acl token read -id 986193
      $ proconsul acl token read -self"""

TOKEN_UPDATE = """
Usage: proconsul acl token update [options]

  Changes a token. Policies, roles and identities that are given replace those of
  the same kind, and the -append options add to them.

      $ proconsul acl token update -accessor-id 986193 -append-policy-name operators

  With -id and no -append option, identities that are not given are removed, as in
  Consul, unless their -merge options are set.

      $ proconsul acl token update -id 986193 -description "On call" -merge-service-identities"""

TOKEN_DELETE = """
Usage: proconsul acl token delete [options] -id TOKEN

  Deletes a token by its AccessorID, of which the beginning is enough.

      $ proconsul acl token delete -id 986193"""

TOKEN_LIST = """
Usage: proconsul acl token list [options]

  Lists the tokens. Their secrets are hidden unless you have acl = "write".

      $ proconsul acl token list
      $ proconsul acl token list -format json"""

TOKEN_CLONE = """
Usage: proconsul acl token clone [options]

  Creates a token with new IDs that may do the same as another one.

      $ proconsul acl token clone -id 986193 -description "Second web server\""""
