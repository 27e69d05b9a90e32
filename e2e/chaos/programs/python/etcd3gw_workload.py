"""Exercises etcd3gw, a client for the JSON gateway.

The library has no failover, authentication, watch resumption or scheduled keep-alives, so the
workload provides them.
"""

import itertools
import queue
import time
from base64 import b64encode
from collections.abc import Callable
from urllib.parse import SplitResult

from etcd3gw.client import Etcd3Client
from etcd3gw.types import Event
from etcd3gw.watch import Watcher

import runner
from runner import PREFIX, counts

PREFIX_END = PREFIX[:-1] + chr(ord(PREFIX[-1]) + 1)


class Task:
    """A step with its own client, which moves to the next member after any error."""

    def __init__(self, step: Callable[[Etcd3Client], None]) -> None:
        self.step = step
        self.attempts = itertools.count()
        self.client: Etcd3Client | None = None

    def __call__(self) -> None:
        if self.client is None:
            urls = runner.endpoints()
            self.client = connect(urls[next(self.attempts) % len(urls)], runner.TIMEOUT_SECONDS)
        try:
            self.step(self.client)
        except Exception:
            self.client.session.close()
            self.client = None
            raise


def connect(url: SplitResult, timeout_seconds: int) -> Etcd3Client:
    assert url.hostname and url.port
    client = Etcd3Client(
        url.hostname,
        url.port,
        url.scheme,
        ca_cert=runner.CACERT,
        cert_key=runner.KEY,
        cert_cert=runner.CERT,
        timeout=timeout_seconds,
    )
    # Otherwise proxy variables and REQUESTS_CA_BUNDLE would override the settings above.
    client.session.trust_env = False
    if runner.USERNAME:
        user = {"name": runner.USERNAME, "password": runner.PASSWORD}
        response = client.post(client.get_url("/auth/authenticate"), json=user)
        client.session.headers["Authorization"] = response["token"]
    return client


def write(client: Etcd3Client) -> None:
    """Puts a value, and appends it to a list with a compare-and-swap."""
    value = next(runner.values)
    client.put(PREFIX + "latest", value)
    key = PREFIX + "list"
    if current := client.get(key):
        client.replace(key, current[0], current[0] + f" {value}".encode())
    else:
        client.create(key, value)
    counts["rounds"] += 1


def watch(client: Etcd3Client) -> None:
    """Lists the prefix and follows it until it goes silent, the only sign of a failed watch."""
    # get_prefix drops the response header, which has the revision.
    keys = {"key": encode(PREFIX), "range_end": encode(PREFIX_END)}
    revision = int(client.post(client.get_url("/kv/range"), json=keys)["header"]["revision"])
    events: queue.Queue[Event] = queue.Queue()
    watcher = Watcher(client, PREFIX, events.put, range_end=PREFIX_END, start_revision=revision + 1)
    try:
        while True:
            events.get(timeout=runner.TIMEOUT_SECONDS)
            counts["events"] += 1
    finally:
        watcher.stop()


def register(client: Etcd3Client) -> None:
    """Holds a key under a new lease until a keep-alive fails."""
    lease = client.lease(runner.LEASE_TTL_SECONDS)
    client.put("/workload/member", "up", lease=lease)
    counts["leases"] += 1
    while lease.refresh() > 0:
        time.sleep(runner.LEASE_TTL_SECONDS / 3)


def check(key: str) -> None:
    """Runs the steps that README.md lists under "Checks"."""
    url, *others = runner.endpoints()
    if others or url.path:
        raise ValueError("etcd3gw takes only one host and port")
    client = connect(url, runner.CHECK_TIMEOUT_SECONDS)

    client.put(key, "created")
    revision = int(client.get(key, metadata=True)[0][1]["mod_revision"])
    events: queue.Queue[Event] = queue.Queue()
    Watcher(client, key, events.put, start_revision=revision)
    lease = client.lease(runner.CHECK_TTL_SECONDS)
    compare = {"key": encode(key), "target": "VALUE", "value": encode("created")}
    put = {"key": encode(key), "value": encode("leased"), "lease": lease.id}
    response = client.transaction({"compare": [compare], "success": [{"request_put": put}]})
    runner.expect(response.get("succeeded"), True)
    runner.expect(lease.refresh(), runner.CHECK_TTL_SECONDS)
    lease.revoke()
    # The gateway omits default values, such as the type PUT.
    for expected in [(None, b"created"), (None, b"leased"), ("DELETE", None)]:
        event = events.get(timeout=runner.CHECK_TIMEOUT_SECONDS)
        runner.expect((event.get("type"), event["kv"].get("value")), expected)


def encode(key: str) -> str:
    return b64encode(key.encode()).decode()


if __name__ == "__main__":
    runner.run(Task(write), Task(watch), Task(register), check=check)
