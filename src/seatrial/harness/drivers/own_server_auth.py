"""Derives the built-in server's TLS and SASL flags, and the harness's credentials, from the system's options.

Invariant: passwords are never copied out of the user's file. The harness reads that file when a cluster starts, to get
the credentials of its own clients.
"""

from __future__ import annotations

import re
import secrets
from functools import cached_property
from pathlib import Path
from typing import Any, Final

from seatrial.harness.cluster.node import KafkaLogin, Node
from seatrial.harness.cluster.ports import split_address
from seatrial.inputs.files import toml_of

MECHANISMS: Final = "SCRAM-SHA-512,SCRAM-SHA-256,PLAIN"
CLIENT: Final = "client"  # the subject of the client certificate
MUTUAL: Final = "mutual"


def is_on(value: object) -> bool:
    """Interpret an option, which may be a string, as a boolean."""
    return str(value).lower() in ("true", "yes", "on", "1")


class OwnClients:
    """The client security settings of one cluster.

    With `makes_certificates`, the nodes get certificates. With `is_mutual`, clients also get one and must present it.
    """

    def __init__(self, options: dict[str, Any]) -> None:
        """Read the security options, and edit `options` in place so that they can be passed to the server.

        `tls` and the HTTP token options are removed. If `users_file` is set, SASL is enabled by default. Raises
        ValueError if the options are inconsistent.
        """
        tls = options.pop("tls", False)
        self.is_mutual = tls == MUTUAL
        self.makes_certificates = self.is_mutual or is_on(tls)
        self._options = options
        self._token, self._token_file = (str(options.pop(name, "")) for name in ("http_token", "http_token_file"))
        if self._token and self._token_file:
            raise ValueError("options http_token and http_token_file exclude each other")
        if is_on(options.get("http_users")) and not options.get("users_file"):
            raise ValueError("option http_users needs users_file, a TOML file with a line for each user")
        if options.get("users_file"):
            options["users_file"] = str(Path(options["users_file"]).absolute())
            options.setdefault("kafka_sasl", MECHANISMS)
        elif options.get("kafka_sasl"):
            raise ValueError("option kafka_sasl needs users_file, a TOML file with a line for each user")
        elif is_on(options.get("acls")) and not (self.is_mutual or options.get("super_users")):
            raise ValueError(
                "option acls needs users_file, or tls=mutual, so that clients have an identity to authorize"
            )

    def flags(self, node: Node) -> list[str]:
        """Return a node's additional flags. Its certificate is issued for the address that clients use."""
        flags = []
        if self.makes_certificates:
            from seatrial.harness.drivers import certificates  # Its library is optional.

            directory = _tls_directory(node)
            hosts = {split_address(node.clients.get("kafka", str(node.address("kafka"))))[0], "127.0.0.1", "localhost"}
            made, key = certificates.certificate_for(directory, f"node-{node.id}", sorted(hosts))
            flags += ["--kafka-tls-cert", str(made), "--kafka-tls-key", str(key)]
            if self.is_mutual:
                if not (directory / f"{CLIENT}.crt").exists():  # kept across node restarts
                    certificates.certificate_for(directory, CLIENT, ())
                flags += ["--kafka-tls-ca", str(directory / "ca.crt")]
        if is_on(self._options.get("acls")) and not self._options.get("super_users"):
            flags += ["--super-users", self._user[0] or f"CN={CLIENT}"]
        return flags

    def login(self, node: Node) -> KafkaLogin:
        """Return the credentials of the harness's clients. Raises ValueError."""
        authority, certificate, key = "", "", ""
        if self.makes_certificates:
            directory = _tls_directory(node)
            authority = str(directory / "ca.crt")
            if self.is_mutual:
                certificate, key = (str(directory / f"{CLIENT}.{kind}") for kind in ("crt", "key"))
        mechanisms = self._options.get("kafka_sasl") or ()
        first = (mechanisms.split(",") if isinstance(mechanisms, str) else [*mechanisms, ""])[0]
        user, password = self._user
        return KafkaLogin(
            authority=authority, certificate=certificate, key=key, mechanism=first.strip(), user=user, password=password
        )

    def read_users(self) -> None:
        """Read the users file and the token file. Raises ValueError if one is unusable."""
        assert self._user is not None and self.http_token is not None

    @cached_property
    def http_token(self) -> str:
        """The bearer token of the HTTP API, or "" if the API requires no authentication.

        If `http_users` is set without a token, a random token is generated for the nodes.
        """
        token = self._token
        if self._token_file:
            try:
                token = Path(self._token_file).read_text("utf-8-sig", errors="replace").strip()
            except OSError as error:
                raise ValueError(f"cannot read http_token_file {self._token_file}: {error.strerror}") from None
        if (token or self._token_file) and not re.fullmatch(r"[!-~]+", token):
            raise ValueError("the HTTP token must be one word of printable ASCII characters")
        return token or (secrets.token_urlsafe() if is_on(self._options.get("http_users")) else "")

    @cached_property
    def _user(self) -> tuple[str, str]:
        """Return the user that the harness logs in as.

        That is the first user in the file. With ACLs and `super_users`, it is the first super user, because the harness
        needs all permissions.
        """
        path = self._options.get("users_file")
        if not (path and self._options.get("kafka_sasl")):
            return "", ""
        try:
            users = toml_of(Path(path).read_bytes())
        except OSError as error:
            raise ValueError(f"cannot read users_file {path}: {error.strerror}") from None
        except ValueError:  # Discard the original message, because it could reveal a line of the users file.
            users = {}
        if not all(isinstance(password, str) for password in users.values()) or not users:
            raise ValueError(
                f'users_file {path} is not a TOML file with a line for each user, such as alice = "password"'
            )
        named = str(self._options.get("super_users") or "").split(";")
        supers = {name.strip().removeprefix("User:") for name in named if name.strip()}
        for user, password in users.items():
            if user in supers or not (supers and is_on(self._options.get("acls"))):
                return user, password
        raise ValueError(
            f"none of super_users is in {path}; add one of them to the file, because Seatrial's own clients "
            "need a user with all permissions"
        )


def _tls_directory(node: Node) -> Path:
    """Return the cluster's `tls` directory, which is next to its `nodes` directory."""
    return node.directory.absolute().parents[2] / "tls"
