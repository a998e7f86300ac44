"""Two servers: conditional writers, and kills."""
import collections
import hashlib
import http.client
import itertools
import os
import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from harness import Writer, wait_until

WRITERS = 32


def conditional_writers(cluster):
    """Of 32 writers on two servers, exactly one creates a key, and exactly one replaces each version."""
    _, first = cluster.start_with_bucket()
    clients = first, cluster.serve(port=9001).client()
    barrier = threading.Barrier(WRITERS)

    def race(path, condition, label):
        def write(writer):
            barrier.wait()
            return clients[writer % 2].put(path, f"{label} {writer}".encode(), headers=condition)

        replies = list(pool.map(write, range(WRITERS)))
        outcomes = [reply.outcome() for reply in replies]
        assert collections.Counter(outcomes) == {"200": 1, "412 PreconditionFailed": WRITERS - 1}, outcomes
        winner = outcomes.index("200")
        assert all(client.get(path).body == f"{label} {winner}".encode() for client in clients)
        return replies[winner].headers["etag"]

    with ThreadPoolExecutor(WRITERS) as pool:
        for index in range(5):
            path = f"/data/{index}/log/commit"
            etag = race(path, {"if-none-match": "*"}, "created")
            for version in range(2):
                etag = race(path, {"if-match": etag}, version)
            assert os.listdir(cluster.point / f"data/{index}/log") == ["commit"]


def contents(number):
    """They name their number, so a reader can tell whether they are whole."""
    draw = random.Random(number)
    return f"{number} ".encode() + draw.randbytes(draw.choice([10, 5_000, 100_000, 2_500_000]))


def kills(cluster):
    """Every acknowledged PUT survives `kill -9` of all processes, and no reader sees a partial object."""
    first, _ = cluster.start_with_bucket()
    servers = first, cluster.serve(port=9001)
    clients = [server.client() for server in servers]
    numbers = itertools.count()
    acknowledged = []

    def attempt(call, *arguments):
        try:
            return call(*arguments)
        except (OSError, http.client.HTTPException):
            return None

    def check_whole(reply):
        assert reply.body == contents(int(reply.body.split(b" ")[0]))
        assert reply.headers["etag"] == f'"{hashlib.md5(reply.body).hexdigest()}"'

    def write(_):
        number = next(numbers)
        reply = attempt(random.choice(clients).put, f"/data/{number % 3}/{number}", contents(number))
        if reply and reply.status == 200:
            acknowledged.append(number)

    def replace(_):
        attempt(random.choice(clients).put, "/data/shared", contents(next(numbers)))

    def read(_):
        reply = attempt(random.choice(clients).get, "/data/shared")
        if reply and reply.status < 500:
            check_whole(reply.expect("200"))

    clients[0].put("/data/shared", contents(-1)).expect("200")
    for _ in range(3):
        load = [Writer(step, sleep_seconds=0.01) for step in (write, write, write, write, replace, read)]
        goal = len(acknowledged) + 40
        wait_until("more PUTs are acknowledged", lambda: len(acknowledged) >= goal)
        time.sleep(random.random())
        cluster.kill_up(*(server.process for server in servers))
        for writer in load:
            writer.finish()
        cluster.start_servers(groups=4)
        for server in servers:
            server.start()
        for number in acknowledged:
            assert clients[number % 2].get(f"/data/{number % 3}/{number}").expect("200").body == contents(number)
        for key in clients[0].get("/data", query={"list-type": "2"}).expect("200").all("Key"):
            check_whole(clients[1].get(f"/data/{key}").expect("200"))


CASES = [conditional_writers, kills]
