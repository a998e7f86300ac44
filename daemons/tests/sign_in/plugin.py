#!/usr/bin/env python3
"""A plugin for the tests. The code says what it does."""
import json
import sys
import time

fields = json.load(sys.stdin)["fields"]
match fields["code"]:
    case "123456":
        print(json.dumps({"name": fields["name"], "groups": ["staff", "auditors"]}))
    case "crash":
        print(json.dumps({"name": fields["name"], "groups": ["admins"]}))
        sys.exit(2)
    case "flood":
        while True:
            print("x" * 1_000)
    case "hang":
        time.sleep(600)
    case _:
        sys.exit(1)
