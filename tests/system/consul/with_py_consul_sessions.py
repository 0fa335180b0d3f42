"""An election with py-consul. It runs on its own, because this folder has that library's name."""

import os
import sys

import consul

leader = f"{sys.argv[1]}/leader"
client = consul.Consul(verify=os.environ["CONSUL_CACERT"])
kv, sessions = client.kv, client.session


def refusal(call, *arguments, **options):
    try:
        call(*arguments, **options)
    except consul.ConsulException as error:
        return error
    raise AssertionError(f"{call} succeeded")


assert "TTL" in str(refusal(sessions.create))
first = sessions.create(name="web1", ttl=600, lock_delay=0, behavior="delete")
second = sessions.create(name="web2", ttl=600)
assert [it["Name"] for it in sessions.list()[1]] == ["web1", "web2"]
assert sessions.info(second)[1]["LockDelay"] == 15 * 10**9
assert sessions.renew(first)["TTL"] == "600s"

assert kv.put(leader, b"\xff\0", acquire=first, flags=7) is True
assert kv.put(leader, "web2", acquire=second) is False
entry = kv.get(leader)[1]
assert (entry["Session"], entry["Value"], entry["Flags"]) == (first, b"\xff\0", 7)

assert sessions.destroy(first) is True
assert kv.get(leader)[1] is None and sessions.info(first)[1] is None
assert isinstance(refusal(sessions.renew, first), consul.NotFound)
assert "invalid session" in str(refusal(kv.put, leader, "web1", acquire=first))

assert kv.put(leader, "web2", acquire=second) is True
assert kv.put(leader, "nobody", release=second) is True
print("done")
