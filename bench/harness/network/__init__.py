"""The loads of the `network` suite. They use the clients of the `memory` suite.

overload  three times the sustainable rate, and the return to normal
burst     the bytes between nodes for the same events, at once and paced
crash     the return of all clients after one node is killed
commands  the latency of one sender's emits and leaves
senders   the ways in which a backend sends those commands
backend   emits batches through the HTTP API, in an open or a closed loop
audience  subscribers, and what they have received
"""
