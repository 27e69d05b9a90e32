"""Exercises pyetcd, a fork of the etcd3 gRPC client, with the library's failover.

The library does not resume watches, schedule keep-alives or refresh tokens, so the workload does.
"""

import itertools
import queue
import re
import time
from collections.abc import Callable

import grpc
import pyetcd
from pyetcd import MultiEndpointEtcd3Client as Client
from pyetcd.exceptions import NoServerAvailableError

import runner
from runner import PREFIX, counts


class Task:
    """A step with its own client, because the library's failover is not thread-safe."""

    def __init__(self, step: Callable[[Client], None]) -> None:
        self.step = step
        self.client: Client | None = None

    def __call__(self) -> None:
        if self.client is None:
            self.client = self.connect()
        try:
            self.step(self.client)
        except (NoServerAvailableError, grpc.RpcError) as error:
            # The library avoids a failed endpoint for five minutes, and authenticates only once.
            if isinstance(error, NoServerAvailableError) or "auth token" in str(error):
                self.client.close()
                self.client = None
            raise

    def connect(self) -> Client:
        tls = runner.CACERT and Client.get_secure_creds(runner.CACERT, runner.KEY, runner.CERT)
        urls = runner.endpoints()
        client = Client(
            [pyetcd.Endpoint(url.hostname, url.port, bool(tls), tls) for url in urls],
            timeout=runner.TIMEOUT_SECONDS,
            user=runner.USERNAME,
            password=runner.PASSWORD,
            failover=True,
        )
        if not tls:
            # gRPC rejects call credentials without TLS. The token is also sent as metadata.
            client.call_credentials = None
        return client


def write(client: Client) -> None:
    """Puts a value, and appends it to a list with a compare-and-swap."""
    value = next(runner.values)
    client.put(PREFIX + "latest", value)
    key = PREFIX + "list"
    current, metadata = client.get(key)
    client.transaction(
        compare=[client.transactions.mod(key) == (metadata.mod_revision if metadata else 0)],
        success=[client.transactions.put(key, (current or b"") + f" {value}".encode())],
        failure=[],
    )
    counts["rounds"] += 1


def watch(client: Client) -> None:
    """Lists the prefix and follows it until the watch fails."""
    revision = client.get_prefix_response(PREFIX).header.revision
    events, _ = client.watch_prefix(PREFIX, start_revision=revision + 1)
    for _event in events:
        counts["events"] += 1


def register(client: Client) -> None:
    """Holds a key under a new lease until a keep-alive fails."""
    lease = client.lease(runner.LEASE_TTL_SECONDS)
    client.put("/workload/member", "up", lease=lease)
    counts["leases"] += 1
    while any(response.TTL > 0 for response in lease.refresh()):
        time.sleep(runner.LEASE_TTL_SECONDS / 3)


def check(key: str) -> None:
    """Runs the steps that README.md lists under "Checks", on a single gRPC channel."""
    tls = runner.CACERT and Client.get_secure_creds(runner.CACERT, runner.KEY, runner.CERT)
    # The library joins the host and the port with a colon, and passes the result to grpcio.
    host, _, port = grpc_target().rpartition(":")
    endpoint = pyetcd.Endpoint(host, port, bool(tls), tls)
    client = Client([endpoint], timeout=runner.CHECK_TIMEOUT_SECONDS)

    revision = client.put(key, "created").header.revision
    events, _ = client.watch(key, start_revision=revision)
    lease = client.lease(runner.CHECK_TTL_SECONDS)
    succeeded, _ = client.transaction(
        compare=[client.transactions.value(key) == "created"],
        success=[client.transactions.put(key, "leased", lease=lease)],
        failure=[],
    )
    runner.expect(succeeded, True)
    # lease.refresh() half-closes its stream at once, and etcd's gRPC proxy then cancels the call.
    requests: queue.Queue[object] = queue.Queue()
    requests.put(pyetcd.etcdrpc.LeaseKeepAliveRequest(ID=lease.id))
    responses = client.leasestub.LeaseKeepAlive(iter(requests.get, None))
    runner.expect(next(responses).TTL, runner.CHECK_TTL_SECONDS)
    lease.revoke()
    runner.expect(
        [(type(event).__name__, event.value) for event in itertools.islice(events, 3)],
        [("PutEvent", b"created"), ("PutEvent", b"leased"), ("DeleteEvent", b"")],
    )


def grpc_target() -> str:
    addresses = [re.sub("^https?://", "", url) for url in runner.ENDPOINTS]
    return addresses[0] if len(addresses) == 1 else "ipv4:///" + ",".join(addresses)


if __name__ == "__main__":
    runner.run(Task(write), Task(watch), Task(register), check=check)
