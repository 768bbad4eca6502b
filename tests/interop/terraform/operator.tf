resource "consul_autopilot_config" "this" {
  cleanup_dead_servers   = false
  last_contact_threshold = "${var.revision}s"
}

resource "consul_certificate_authority" "this" {
  connect_provider = "consul"
  config_json      = jsonencode({ LeafCertTTL = "${24 * var.revision}h", IntermediateCertTTL = "8760h", RootCertTTL = "87600h" })
}

data "consul_agent_config" "this" {}
data "consul_agent_self" "this" {}
data "consul_autopilot_health" "this" {}
data "consul_datacenters" "all" {}
data "consul_peerings" "all" {}

output "operator" {
  value = [
    data.consul_agent_config.this.node_name,
    data.consul_agent_self.this.name,
    data.consul_autopilot_health.this.servers[0].name,
    data.consul_datacenters.all.datacenters,
    data.consul_peerings.all.peers,
  ]
}
