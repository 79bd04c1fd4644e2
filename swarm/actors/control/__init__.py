"""The actors that answer operators' requests.

`api.py`, `secrets/api.py` and the `*_api.py` modules receive the requests, and `requests.py` runs each as a read or a write.
The pure functions in `plan/requests` decide what a request changes.
"""
