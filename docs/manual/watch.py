#!/usr/bin/env python3
"""watch.py HOST:PORT CREDENTIAL PATH [CURSOR]: prints the changes below PATH, which it reads by gRPC.

Needs `pip install grpcio grpcio-reflection`. The server describes its messages, so no generated code is needed.
"""
import json
import os
import sys
import time
from pathlib import Path

import grpc
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.message_factory import GetMessageClass
from grpc_reflection.v1alpha.proto_reflection_descriptor_database import ProtoReflectionDescriptorDatabase


def events(address, credential, path, cursor="now"):
    pem = Path(credential).read_bytes()
    channel = grpc.secure_channel(address, grpc.ssl_channel_credentials(pem, pem, pem),
                                  [("grpc.ssl_target_name_override", "meta.mooseng.internal")])
    pool = DescriptorPool(ProtoReflectionDescriptorDatabase(channel))
    Request, Reply = (GetMessageClass(pool.FindMessageTypeByName(f"mooseng.v1.ReadEvents{part}"))
                      for part in ("Request", "Reply"))
    read = channel.unary_unary("/mooseng.v1.Feed/ReadEvents", Request.SerializeToString, Reply.FromString)
    while True:
        try:
            reply = read(Request(cursor=cursor, path=os.fsencode(path), wait_ms=0 if cursor == "now" else 5000))
        except grpc.RpcError as error:
            if error.code() in (grpc.StatusCode.PERMISSION_DENIED, grpc.StatusCode.INVALID_ARGUMENT):
                sys.exit(error.details())
            print(error.details(), file=sys.stderr)
            time.sleep(1)
            continue
        yield from map(json.loads, reply.events)
        cursor = reply.cursor


if __name__ == "__main__":
    for event in events(*sys.argv[1:]):
        name = event["path"].encode().decode("unicode_escape").encode("latin-1")
        print(event["cursor"], event["op"], name, flush=True)
