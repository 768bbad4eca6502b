resource "consul_node" "db" {
  name    = "db"
  address = "192.0.2.1"
  meta    = { revision = var.revision }
}

resource "consul_service" "db" {
  name    = "db"
  node    = consul_node.db.name
  port    = 5432
  tags    = ["v${var.revision}"]
  meta    = { team = "data" }
  weights = { passing = 3, warning = 2 }
  check {
    check_id        = "db"
    name            = "Database"
    status          = "passing"
    http            = "https://192.0.2.1/health"
    method          = "HEAD"
    tls_skip_verify = true
    interval        = "5s"
    timeout         = "1s"
    header {
      name  = "Accept"
      value = ["text/plain"]
    }
  }
}

resource "consul_catalog_entry" "mail" {
  node    = "mail"
  address = "192.0.2.2"
  service {
    id   = "smtp"
    name = "smtp"
    port = 25
  }
}

resource "consul_agent_service" "cache" {
  name    = "cache"
  address = "192.0.2.3"
  port    = 6379
  tags    = ["v${var.revision}"]
}

resource "consul_prepared_query" "db" {
  name             = "nearest-db"
  service          = "db"
  near             = "_agent"
  only_passing     = true
  tags             = ["v${var.revision}"]
  ignore_check_ids = ["disk"]
  service_meta     = { team = "data" }
  failover {
    nearest_n   = 2
    datacenters = ["dc2"]
  }
  dns { ttl = "30s" }
}

resource "consul_prepared_query" "template" {
  name    = "any-"
  service = "$${match(1)}"
  template {
    type              = "name_prefix_match"
    regexp            = "^any-(.*)$"
    remove_empty_tags = true
  }
  failover {
    targets { datacenter = "dc2" }
  }
}

data "consul_nodes" "all" { depends_on = [consul_node.db] }
data "consul_catalog_nodes" "all" { depends_on = [consul_node.db] }
data "consul_services" "all" { depends_on = [consul_service.db] }
data "consul_catalog_services" "all" { depends_on = [consul_service.db] }
data "consul_service" "db" { name = consul_service.db.name }
data "consul_catalog_service" "db" { name = consul_service.db.name }

data "consul_service_health" "db" {
  name   = consul_service.db.name
  filter = "Service.Meta.team == data"
}

output "catalog" {
  value = [
    one(setintersection(["db"], data.consul_nodes.all.node_names, data.consul_catalog_nodes.all.node_names)),
    one(setintersection(["db"], data.consul_services.all.names, data.consul_catalog_services.all.names)),
    data.consul_service.db.service[0].port,
    data.consul_catalog_service.db.service[0].node_address,
    data.consul_service_health.db.results[0].checks[0].status,
  ]
}
