"""The loads of the `chat` suite.

workload  the rooms and the emits, from a seed
client    a Socket.IO client that takes little CPU time per event
user      a client that reconnects, and records its events
traffic   all users and their backend
audit     compares the deliveries with the emits
warm_up   waits until the cost and the offsets stop changing
steady    CPU, memory, latency and bytes without failures
capacity  the highest load with a low latency
pair      two builds at the same time
crash     the return of all clients after one node is killed
restarts  a long run in which two nodes restart in turn
monitor   records resource usage and logs during that run
"""
