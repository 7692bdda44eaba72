"""The loads of the `growth` suite. They use the client of the `chat` suite.

operations  the operations of each row, and the state that they need
driver      clients and API requests
meter       the costs of one operation
ratios      compares the costs at two sizes
"""
