resource "consul_keys" "app" {
  key {
    path   = "app/revision"
    value  = var.revision
    flags  = 7
    delete = true
  }
}

resource "consul_key_prefix" "db" {
  path_prefix = "app/db/"
  subkeys     = { host = "db.example", "revision/${var.revision}" = "yes" }
}

data "consul_keys" "app" {
  depends_on = [consul_keys.app]
  key {
    name = "revision"
    path = "app/revision"
  }
}

data "consul_key_prefix" "db" {
  path_prefix = consul_key_prefix.db.path_prefix
}

output "keys" {
  value = [data.consul_keys.app.var.revision, data.consul_key_prefix.db.subkeys.host]
}
