"""The loads of the `memory` suite. They need only the standard library.

broadcast   one large event to many clients
history     many retained events, before and after a restart
churn       batches of new rooms, users and closed tabs
overload    stalled clients and a reconnect storm under a memory cap
backend     emits through the HTTP API
publisher   a backend that numbers its events
client      a Socket.IO client
subscriber  a client that reconnects, recovers and records its events
audit       compares received events with accepted emits
transports  WebSocket and long polling
net         TCP connections and HTTP requests
tasks       concurrency helpers
"""
