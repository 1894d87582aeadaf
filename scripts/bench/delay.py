"""A TCP proxy on the loopback that makes its server seem far away: delay.py PORT SERVER-PORT ROUND-TRIP-MS"""

import asyncio
import sys


async def forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, one_way: float) -> None:
    """Delivers each chunk `one_way` seconds after its arrival, and closes `writer` after the last."""
    loop = asyncio.get_running_loop()
    try:
        while chunk := await reader.read(1 << 20):
            loop.call_later(one_way, writer.write, chunk)
    except ConnectionError:
        pass
    await asyncio.sleep(one_way)
    writer.close()


async def main(port: int, server_port: int, round_trip: float) -> None:
    async def serve(client_reader: asyncio.StreamReader, client_writer: asyncio.StreamWriter) -> None:
        # TCP's handshake takes one round trip.
        await asyncio.sleep(round_trip)
        server_reader, server_writer = await asyncio.open_connection("127.0.0.1", server_port)
        await asyncio.gather(
            forward(client_reader, server_writer, round_trip / 2),
            forward(server_reader, client_writer, round_trip / 2),
        )

    server = await asyncio.start_server(serve, "127.0.0.1", port)
    await server.serve_forever()


if __name__ == "__main__":
    asyncio.run(main(int(sys.argv[1]), int(sys.argv[2]), int(sys.argv[3]) / 1000))
