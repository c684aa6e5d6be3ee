"""TLS and SASL settings for the harness's Kafka clients, in each library's format.

The credentials are attached to the bootstrap list (`Servers`), so code that passes the list on need not handle them.
"""

from __future__ import annotations

import ssl
from collections.abc import Iterable
from typing import Any, Final, Self

from seatrial.harness.cluster.node import KafkaLogin

ANYBODY: Final = KafkaLogin()


class Servers(str):
    """A bootstrap list, "host:port,…", with the login for its clients."""

    login: KafkaLogin

    def __new__(cls, addresses: Iterable[str], login: KafkaLogin = ANYBODY) -> Self:
        made = super().__new__(cls, ",".join(addresses))
        made.login = login
        return made


def login_of(servers: str) -> KafkaLogin:
    """Return the login of a bootstrap list. A plain string has none."""
    return servers.login if isinstance(servers, Servers) else ANYBODY


def for_aiokafka(login: KafkaLogin) -> dict[str, Any]:
    """Return the security settings for aiokafka clients and connections."""
    if login == ANYBODY:
        return {}
    settings: dict[str, Any] = {"security_protocol": login.protocol}
    if login.authority:
        context = settings["ssl_context"] = ssl.create_default_context(cafile=login.authority)
        if login.certificate:
            context.load_cert_chain(login.certificate, login.key)
    if login.mechanism:
        settings["sasl_mechanism"] = login.mechanism
        settings |= {"sasl_plain_username": login.user, "sasl_plain_password": login.password}
    return settings


def for_librdkafka(login: KafkaLogin) -> dict[str, str]:
    """Return the security settings for librdkafka, whose names most other clients share."""
    if login == ANYBODY:
        return {}
    settings = {
        "security.protocol": login.protocol,
        "ssl.ca.location": login.authority,
        "ssl.certificate.location": login.certificate,
        "ssl.key.location": login.key,
        "sasl.mechanisms": login.mechanism,
        "sasl.username": login.user,
        "sasl.password": login.password,
    }
    return {name: value for name, value in settings.items() if value}
