"""Starts servers in turn, puts tidings-load on them, and reports medians side by side.

cli       arguments, and the order of things
suites    what is measured: scenarios, and what Tidings promises of them
session   runs a scenario: every round fresh processes, another server first
servers   how each server under test is built, started and stopped
load      runs of tidings-load, and how each kind of load is put on a server
memory    the loads of the memory suite
network   the loads of the network suite
chat      the loads of the chat suite
growth    the loads of the growth suite
scale     the loads of the scale suite
fleet     clients on several nodes at once
poller    many connections in one epoll loop; wire has their HTTP and WebSocket framing
usage     CPU time, packets, wake-ups and system calls
callgrind instructions and allocations, by task
perf      CPU time, by task
cgroup    memory caps
model     figure, bar, entry, scenario
figures   what reports of tidings-load hold
result    medians, spread, ratios, verdicts
report    Markdown, JSON lines
picture   the SVG; svg has its shapes and scales
supplies  certificates and sessions for the servers
install   builds and packages, pinned
machine   what the figures were measured on

A new kind of load needs a module under `src/scenario`, a subcommand in `src/main.rs` and a function
in `load`.
"""
