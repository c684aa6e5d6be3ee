"""How our own clients come in where brokers want TLS or a login: each kind of client in its own words.

Rule: a bootstrap list carries the login, so that whoever passes one on need not know of it.
"""

from __future__ import annotations

import ssl
from collections.abc import Iterable
from typing import Any, Final, Self

from seatrial.harness.node import KafkaLogin

ANYBODY: Final = KafkaLogin()


class Servers(str):
    """A bootstrap list, "host:port,…", and how its clients come in."""

    login: KafkaLogin

    def __new__(cls, addresses: Iterable[str], login: KafkaLogin = ANYBODY) -> Self:
        made = super().__new__(cls, ",".join(addresses))
        made.login = login
        return made


def login_of(servers: str) -> KafkaLogin:
    """Nothing is known of a list that users wrote themselves."""
    return servers.login if isinstance(servers, Servers) else ANYBODY


def for_aiokafka(login: KafkaLogin) -> dict[str, Any]:
    """Settings of its clients and connections."""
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
    """Its settings, which are those of most other clients too."""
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
