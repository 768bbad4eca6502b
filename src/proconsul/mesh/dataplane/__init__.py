"""What servers offer to proxies without an agent, such as the pods of Kubernetes (docs/design/envoy.md)."""
