"""Contains the planners: pure functions that read a view of the store and return transactions. They use neither trio
nor a clock.
"""
