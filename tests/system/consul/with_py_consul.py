"""A program with py-consul. It runs on its own, because this folder has that library's name."""

import os
import sys
from concurrent.futures import ThreadPoolExecutor

import consul

root = sys.argv[1]
port = f"{root}/db/port"


def connect():
    return consul.Consul(verify=os.environ["CONSUL_CACERT"])


kv = connect().kv
assert kv.get(port)[1] is None
assert kv.put(port, "5432", cas=0) is True
assert kv.put(port, "1", cas=0) is False
index, entry = kv.get(port)
assert (entry["Value"], entry["ModifyIndex"]) == (b"5432", int(index))

with ThreadPoolExecutor() as pool:
    waiting = pool.submit(connect().kv.get, port, index=index, wait="5m")
    assert kv.put(port, "6432", cas=index) is True
    assert waiting.result()[1]["Value"] == b"6432"
assert kv.put(port, "1", cas=index) is False
assert kv.delete(port, cas=index) is False

assert kv.put(f"{root}/motto", "grüß dich") and kv.put(f"{root}/empty", None)
values = [entry["Value"] for entry in kv.get(root, recurse=True)[1]]
assert values == [b"6432", None, "grüß dich".encode()]
keys = kv.get(f"{root}/", keys=True, separator="/", consistency="stale")[1]
assert keys == [f"{root}/db/", f"{root}/empty", f"{root}/motto"]
assert kv.delete(f"{root}/db", recurse=True) and kv.delete(f"{root}/empty")
try:
    kv.get(port, token="wrong")
except consul.ACLPermissionDenied:
    print("done")
