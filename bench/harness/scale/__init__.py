"""The loads of the `scale` suite.

clock    the nodes' slowed clock and their UDP counters; preload.c is its other half
nodes    nodes on that clock, which can be paused
plan     who gets which request, and when
driver   clients and backends, and the check of deliveries
meter    the cost of an operation
bursts   operations in equal batches
steady   operations at an equal rate
"""
