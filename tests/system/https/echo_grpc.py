"""A gRPC server that returns each message of a stream, or with arguments its client: echo_grpc.py [HOST ROOT_FILE]."""
import os
import sys
from concurrent.futures import ThreadPoolExecutor

import grpc


def echo(messages, context):
    yield from messages
    context.abort(grpc.StatusCode.NOT_FOUND, "no more")


if len(sys.argv) == 1:
    server = grpc.server(ThreadPoolExecutor(4))
    handler = grpc.method_handlers_generic_handler("Test", {"Echo": grpc.stream_stream_rpc_method_handler(echo)})
    server.add_generic_rpc_handlers([handler])
    server.add_insecure_port(f"0.0.0.0:{os.environ['PORT']}")
    server.start()
    server.wait_for_termination()
else:
    channel = grpc.secure_channel(sys.argv[1], grpc.ssl_channel_credentials(open(sys.argv[2], "rb").read()))
    try:
        for message in channel.stream_stream("/Test/Echo")(iter([b"one", b"two"]), timeout=10):
            print(message.decode())
    except grpc.RpcError as error:
        print(error.code().name, error.details())
