# Both sides of a peering. The variable names the agent of the other cluster, which has no ACLs.
variable "peer_address" {}

provider "consul" {
  alias   = "peer"
  address = var.peer_address
  scheme  = "http"
}

resource "consul_peering_token" "shop" {
  provider  = consul.peer
  peer_name = "shop"
  meta      = { owner = "shop" }
}

resource "consul_peering" "acme" {
  peer_name     = "acme"
  peering_token = consul_peering_token.shop.peering_token
  meta          = { owner = "acme" }
}

resource "consul_config_entry" "exports" {
  kind = "exported-services"
  name = "default"
  config_json = jsonencode({
    Services = [{ Name = "web-${var.revision}", Consumers = [{ Peer = consul_peering.acme.peer_name }] }]
  })
}

resource "consul_config_entry_service_intentions" "web" {
  name = "web"
  sources {
    name       = "billing"
    peer       = consul_peering.acme.peer_name
    action     = var.revision == 1 ? "allow" : "deny"
    type       = "consul"
    precedence = 9
  }
}

resource "consul_config_entry_service_resolver" "redirected" {
  name            = "redirected"
  connect_timeout = "${var.revision}s"
  request_timeout = "1s"
  redirect {
    service = "db"
    peer    = consul_peering.acme.peer_name
  }
}

resource "consul_config_entry_service_resolver" "failing_over" {
  name            = "failing-over"
  connect_timeout = "${var.revision}s"
  request_timeout = "1s"
  failover {
    subset_name = "*"
    targets {
      peer = consul_peering.acme.peer_name
    }
  }
}

resource "consul_config_entry_service_defaults" "web" {
  name     = "web"
  protocol = "tcp"
  expose {}
  mesh_gateway { mode = "local" }
  transparent_proxy {
    outbound_listener_port = 0
    dialed_directly        = false
  }
  upstream_config {
    defaults {
      mesh_gateway { mode = "local" }
      limits { max_connections = 100 }
      passive_health_check {
        interval           = "10s"
        base_ejection_time = "30s"
      }
    }
    overrides {
      name               = "db"
      peer               = consul_peering.acme.peer_name
      connect_timeout_ms = 1000 * var.revision
      mesh_gateway { mode = "local" }
      limits { max_connections = 100 }
      passive_health_check {
        interval           = "10s"
        base_ejection_time = "30s"
      }
    }
  }
}

data "consul_peering" "acme" {
  peer_name  = "acme"
  depends_on = [consul_peering.acme]
}

data "consul_peerings" "of_peer" {
  provider   = consul.peer
  depends_on = [consul_peering.acme]
}

output "peering" {
  value = [
    data.consul_peering.acme.meta.owner,
    data.consul_peering.acme.peer_id == data.consul_peerings.of_peer.peers[0].id,
  ]
}
