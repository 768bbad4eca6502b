"""The optional features, and one federation in which all of them are on."""
