"""The direct clients of the HTTP API. Only `transport` needs httpx."""
