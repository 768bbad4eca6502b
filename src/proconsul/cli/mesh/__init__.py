"""The commands of the service mesh."""
