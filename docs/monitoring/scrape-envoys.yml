# A prometheus.yml that scrapes each Envoy directly, and keeps the metrics that the console uses.
#
# 1. Give each sidecar and ingress gateway a port that is free on its machine, name that port in the
#    metadata, and restart the Envoy. The port needs no token and reveals the names of services, so open it
#    only to Prometheus.
#
#      service {
#        name = "web"
#        port = 8080
#        meta { envoy_metrics_port = "9102" }
#        connect {
#          sidecar_service {
#            proxy {
#              config { envoy_prometheus_bind_addr = "0.0.0.0:9102" }
#            }
#          }
#        }
#      }
#
# 2. Prometheus finds the Envoys in the catalog. Put a token with these rules into the job below:
#
#      agent_prefix "" { policy = "read" }
#      node_prefix "" { policy = "read" }
#      service_prefix "" { policy = "read" }
global:
  scrape_interval: 15s
scrape_configs:
  - job_name: envoy
    consul_sd_configs:
      - server: 127.0.0.1:8500
        token: PROMETHEUS_TOKEN
    relabel_configs:
      - source_labels: [__meta_consul_service_metadata_envoy_metrics_port]
        regex: \d+
        action: keep
      - source_labels: [__address__, __meta_consul_service_metadata_envoy_metrics_port]
        regex: (.+):\d+;(\d+)
        replacement: $1:$2
        target_label: __address__
    metric_relabel_configs:
      - source_labels: [__name__]
        regex: envoy_cluster_(zone_)?upstream_(rq|rq_xx|rq_time_bucket|cx_(total|active|connect_fail|none_healthy|.x_bytes_total))
        action: keep

# 3. The console asks one Prometheus. If yours already has the metrics of all datacenters, delete the next job.
#    Otherwise, run a Prometheus with only the first job in each other datacenter. Register each one, and the
#    central one, as the service `prometheus` with a sidecar, and run
#    `proconsul intention create prometheus prometheus`. Give the central sidecar an upstream to `prometheus`
#    in each other datacenter, here on port 9191. The metrics then travel through the mesh gateways.
  - job_name: other-datacenters
    honor_labels: true
    honor_timestamps: false  # with delayed samples, the rates would be too low
    metrics_path: /federate
    params:
      match[]: ['{job="envoy", consul_destination_target!=""}']
    static_configs:
      - targets: ["127.0.0.1:9191"]
