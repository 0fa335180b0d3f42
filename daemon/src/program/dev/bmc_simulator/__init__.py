"""Simulated Redfish BMCs, for `tiebeamd dev --demo` and the system tests.

The BMCs fetch images, count what they write, and fail on request. All BMCs of a `Farm` run in one
thread beside the caller, which reads and sets their attributes directly.

`Bmc` follows DMTF's standard. `Idrac` follows a recorded tree and Dell's own clients. Neither was
compared with hardware.

`tiebeamd` embeds this package and runs it with the machine's `python3`. So the package imports
only the standard library of Python 3.9.
"""
