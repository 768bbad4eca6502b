"""Settings of the service mesh that the servers store, and what is computed from them."""
