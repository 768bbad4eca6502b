# Each resource for intentions, with the sites in the names.
resource "consul_config_entry" "plc" {
  kind = "service-intentions"
  name = "plc"
  config_json = jsonencode({
    Sources = [
      for name in ["scada", "dc:shop2/plc from vendor", "dc:shop1/plc from dc:dc1/contractor", "branches:till"] :
      { Name = name, Action = "allow", Precedence = 9, Type = "consul", Description = "v${var.revision}" }
    ]
  })
}

resource "consul_config_entry_service_intentions" "ssh" {
  name = "ssh"
  sources {
    name        = "dc:shop1/ssh from dc:dc1/contractor"
    action      = "allow"
    type        = "consul"
    precedence  = 9
    description = "v${var.revision}"
  }
}

resource "consul_intention" "till" {
  for_each         = toset(["shop1", "shop2"])
  source_name      = "dc:dc1/office"
  destination_name = "dc:${each.key}/till"
  action           = "allow"
  meta             = { revision = var.revision }
}

output "sites" {
  value = [for intention in consul_intention.till : intention.destination_name]
}
