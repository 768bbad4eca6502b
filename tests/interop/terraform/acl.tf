variable "public_key" {}

resource "consul_acl_policy" "keys" {
  name        = "keys"
  datacenters = ["dc1"]
  rules       = "key_prefix \"v${var.revision}/\" { policy = \"read\" }"
}

resource "consul_acl_role" "web" {
  name        = "web"
  description = "Revision ${var.revision}"
  policies    = [consul_acl_policy.keys.id]
  service_identities { service_name = "web" }
  node_identities {
    node_name  = "web-1"
    datacenter = "dc1"
  }
  templated_policies {
    template_name = "builtin/service"
    datacenters   = ["dc1"]
    template_variables { name = "api" }
  }
}

resource "consul_acl_token" "web" {
  description = "Revision ${var.revision}"
  local       = true
  policies    = [consul_acl_policy.keys.name]
  roles       = [consul_acl_role.web.name]
  service_identities { service_name = "web" }
  templated_policies { template_name = "builtin/dns" }
}

resource "consul_acl_role" "bare" {
  name = "bare"
  lifecycle { ignore_changes = [policies] }
}

resource "consul_acl_token" "bare" {
  accessor_id     = "6a1253d2-1785-24fd-91c2-f8e78c745511"
  expiration_time = timeadd(timestamp(), "1h")
  lifecycle { ignore_changes = [policies, roles, expiration_time] }
}

resource "consul_acl_role_policy_attachment" "bare" {
  role_id = consul_acl_role.bare.id
  policy  = consul_acl_policy.keys.name
}

resource "consul_acl_token_policy_attachment" "bare" {
  token_id = consul_acl_token.bare.id
  policy   = consul_acl_policy.keys.name
}

# Both attachments rewrite the whole token, so one waits for the other.
resource "consul_acl_token_role_attachment" "bare" {
  token_id = consul_acl_token_policy_attachment.bare.token_id
  role     = consul_acl_role.bare.name
}

resource "consul_acl_auth_method" "jobs" {
  name           = "jobs"
  type           = "jwt"
  display_name   = "Jobs"
  max_token_ttl  = "${var.revision}h"
  token_locality = "global"
  config_json = jsonencode({
    JWTValidationPubKeys = [var.public_key]
    BoundAudiences       = ["consul"]
    ClaimMappings        = { sub = "name" }
  })
}

resource "consul_acl_binding_rule" "service" {
  auth_method = consul_acl_auth_method.jobs.name
  selector    = "value.name != v${var.revision}"
  bind_type   = "service"
  bind_name   = "$${value.name}"
}

resource "consul_acl_binding_rule" "template" {
  auth_method = consul_acl_auth_method.jobs.name
  bind_type   = "templated-policy"
  bind_name   = "builtin/node"
  bind_vars { name = "$${value.name}" }
}

data "consul_acl_auth_method" "jobs" { name = consul_acl_auth_method.jobs.name }
data "consul_acl_policy" "keys" { name = consul_acl_policy.keys.name }
data "consul_acl_role" "web" { name = consul_acl_role.web.name }
data "consul_acl_token" "web" { accessor_id = consul_acl_token.web.id }
data "consul_acl_token_secret_id" "web" { accessor_id = consul_acl_token.web.id }

output "acl" {
  sensitive = true
  value = [
    data.consul_acl_auth_method.jobs.type,
    data.consul_acl_policy.keys.datacenters,
    data.consul_acl_role.web.policies[0].name,
    data.consul_acl_token.web.roles[0].name,
    length(data.consul_acl_token_secret_id.web.secret_id),
  ]
}
