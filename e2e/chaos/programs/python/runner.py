"""Settings and scheduling for both Python workloads."""

import argparse
import itertools
import os
import sys
import threading
import time
import traceback
from collections import Counter
from collections.abc import Callable
from typing import NoReturn
from urllib.parse import SplitResult, urlsplit

PREFIX = "/workload/data/"
TIMEOUT_SECONDS = 2
PAUSE_SECONDS = 0.2
ERROR_PAUSE_SECONDS = 0.5
LEASE_TTL_SECONDS = 3
CHECK_TIMEOUT_SECONDS = 20
CHECK_TTL_SECONDS = 60

ENDPOINTS = os.environ.get("ETCD_ENDPOINTS", "").split(",")
USERNAME = os.environ.get("ETCD_USERNAME") or None
PASSWORD = os.environ.get("ETCD_PASSWORD") or None
CACERT = os.environ.get("ETCD_CACERT") or None
CERT = os.environ.get("ETCD_CERT") or None
KEY = os.environ.get("ETCD_KEY") or None

counts: Counter[str] = Counter()
values = (str(n) for n in itertools.count(1))


def endpoints() -> list[SplitResult]:
    urls = [urlsplit(url) for url in ENDPOINTS]
    if not all(url.hostname and url.port for url in urls):
        sys.exit("Set ETCD_ENDPOINTS to comma-separated client URLs")
    return urls


def run(*steps: Callable[[], None], check: Callable[[str], None]) -> NoReturn:
    """Repeats each step on its own thread until the run ends, or runs the check. Then exits."""
    parser = argparse.ArgumentParser()
    parser.add_argument("--duration", type=float, default=6, metavar="SECONDS")
    parser.add_argument("--check", metavar="KEY")
    arguments = parser.parse_args()
    if arguments.check:
        run_check(check, arguments.check)
    endpoints()  # Exits if the setting is invalid, which a step's thread cannot do.
    for step in steps:
        threading.Thread(target=repeat, args=(step,), daemon=True).start()
    time.sleep(arguments.duration)
    print(", ".join(f"{counts[name]} {name}" for name in ("rounds", "events", "leases")))
    sys.stdout.flush()
    # A normal exit would wait for the libraries' threads, which block on open watches.
    os._exit(0)


def run_check(check: Callable[[str], None], key: str) -> NoReturn:
    try:
        check(key)
    except Exception:
        traceback.print_exc()
        os._exit(1)
    os._exit(0)


def expect(actual: object, expected: object) -> None:
    if actual != expected:
        raise AssertionError(f"expected {expected!r}, but got {actual!r}")


def repeat(step: Callable[[], None]) -> NoReturn:
    while True:
        try:
            step()
        except Exception as error:
            print(repr(error), file=sys.stderr)
            time.sleep(ERROR_PAUSE_SECONDS)
        time.sleep(PAUSE_SECONDS)
