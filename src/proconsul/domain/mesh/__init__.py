"""The types of the service mesh, and the rules that Envoy's configuration and diagnoses share."""
