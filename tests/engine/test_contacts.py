import socket

from seatrial.engine.contacts import services
from seatrial.engine.execution import Contact


def test_any_other_host_counts_but_a_local_port_only_if_it_is_open():
    with socket.socket(type=socket.SOCK_DGRAM) as service:
        service.bind(("127.0.0.1", 0))
        port = service.getsockname()[1]
        contacts = [
            Contact("tcp", 443, "192.0.2.1"),
            Contact("udp", 53, "2001:db8::1"),
            Contact("udp", 0, "192.0.2.1"),
            Contact("udp", port, "::ffff:127.0.0.1"),
            Contact("tcp", 0, "127.0.0.1"),
            Contact("unix", 0, "/no/such/socket"),
        ]
        assert services(contacts) == ("192.0.2.1:443", "[2001:db8::1]:53", f"[::ffff:127.0.0.1]:{port}")
