"""A TCP relay between a client and a member."""

import select
import socket
import threading


class Relay:
    """A proxy for a node. `lose` lets the next request through on each connection, and closes it before the response."""

    def __init__(self, endpoint):
        host, _, port = endpoint.rpartition(":")
        self._target = (host, int(port))
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.endpoint = f"127.0.0.1:{self._listener.getsockname()[1]}"
        self.connections = 0
        self.lose = self.hold = False
        self.held = threading.Event()  # a request has come that gets no response
        threading.Thread(target=self._accept, daemon=True).start()

    def close(self):
        self._listener.shutdown(socket.SHUT_RDWR)  # close alone does not end a waiting accept
        self._listener.close()

    def _accept(self):
        while True:
            try:
                client, _ = self._listener.accept()
            except OSError:
                return
            self.connections += 1
            threading.Thread(target=self._carry, args=(client,), daemon=True).start()

    def _carry(self, client):
        with client, socket.create_connection(self._target) as node:
            while True:
                for readable in select.select([client, node], [], [])[0]:
                    data = readable.recv(65536)
                    if not data or (readable is node and self.lose):
                        self.lose = False
                        return
                    if readable is client and self.hold:
                        self.held.set()
                    if readable is client or not self.hold:
                        (node if readable is client else client).sendall(data)
