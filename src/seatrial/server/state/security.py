"""The SCRAM credentials and ACLs in the cluster metadata.

Passwords are never stored, only the keys that SCRAM derives from them (RFC 5802). Resources, patterns, operations and
permissions use Kafka's numeric codes. The ACLs are one immutable tuple that each change replaces, so a cache can detect
changes by identity.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NamedTuple, TypeAlias

import msgspec

from seatrial.server.state.cluster_model import MetadataError

ANY: Final = 1  # in a filter: matches any value of a numeric field
MATCH: Final = 2  # in a filter: matches every pattern that applies to the name
LITERAL: Final = 3
PREFIXED: Final = 4
EVERYTHING: Final = "*"  # the wildcard resource name


class Acl(msgspec.Struct, frozen=True, order=True):
    """A rule that allows or denies a principal an operation on the resources that match a pattern."""

    resource: int
    pattern: int
    name: str
    principal: str
    host: str
    operation: int
    permission: int

    def covers(self, name: str) -> bool:
        """Return whether the pattern applies to the resource `name`."""
        if self.pattern == PREFIXED:
            return name.startswith(self.name)
        return self.name in (name, EVERYTHING)


class AclFilter(msgspec.Struct, frozen=True):
    """A filter over ACLs. A field that is None matches any value."""

    resource: int = ANY
    pattern: int = ANY
    name: str | None = None
    principal: str | None = None
    host: str | None = None
    operation: int = ANY
    permission: int = ANY

    def takes(self, acl: Acl) -> bool:
        """Return whether the filter matches `acl`."""
        return (
            self.resource in (ANY, acl.resource)
            and self._takes_pattern(acl)
            and self.principal in (None, acl.principal)
            and self.host in (None, acl.host)
            and self.operation in (ANY, acl.operation)
            and self.permission in (ANY, acl.permission)
        )

    def _takes_pattern(self, acl: Acl) -> bool:
        if self.pattern == MATCH:
            return self.name is None or acl.covers(self.name)
        return self.pattern in (ANY, acl.pattern) and self.name in (None, acl.name)


class Credential(msgspec.Struct, frozen=True, order=True):
    """A user's SCRAM credential. `mechanism` is 1 for SHA-256 and 2 for SHA-512."""

    user: str
    mechanism: int
    iterations: int
    salt: bytes
    stored_key: bytes
    server_key: bytes


class AddAcls(msgspec.Struct, frozen=True, tag=True):
    """Add ACLs, ignoring any that already exist."""

    acls: list[Acl]


class RemoveAcls(msgspec.Struct, frozen=True, tag=True):
    filters: list[AclFilter]


class SetCredentials(msgspec.Struct, frozen=True, tag=True):
    """Atomically update one user's credentials. Each mechanism in `removed` must have an existing credential."""

    user: str
    credentials: list[Credential]
    removed: list[int]


SecurityCommand: TypeAlias = AddAcls | RemoveAcls | SetCredentials


class SecurityOutcome(NamedTuple):
    """The result of a security command. `removed` holds the removed ACLs for each filter."""

    error: MetadataError = MetadataError.NONE
    message: str = ""
    removed: tuple[tuple[Acl, ...], ...] = ()


class Security:
    """The security part of the metadata state."""

    def __init__(self, acls: list[Acl] | None = None, credentials: list[Credential] | None = None) -> None:
        self.acls: tuple[Acl, ...] = tuple(acls or ())  # sorted
        self._credentials = {(one.user, one.mechanism): one for one in credentials or ()}

    @property
    def credentials(self) -> Mapping[tuple[str, int], Credential]:
        """The credentials, keyed by (user, mechanism)."""
        return self._credentials

    @property
    def is_used(self) -> bool:
        return bool(self.acls or self._credentials)

    def apply(self, command: SecurityCommand) -> SecurityOutcome:
        match command:
            case AddAcls():
                self.acls = tuple(sorted({*self.acls, *command.acls}))
                return SecurityOutcome()
            case RemoveAcls():
                removed = tuple(tuple(acl for acl in self.acls if wanted.takes(acl)) for wanted in command.filters)
                gone = {acl for found in removed for acl in found}
                self.acls = tuple(acl for acl in self.acls if acl not in gone)
                return SecurityOutcome(removed=removed)
            case SetCredentials():
                return self._set_credentials(command)

    def _set_credentials(self, command: SetCredentials) -> SecurityOutcome:
        if any((command.user, mechanism) not in self._credentials for mechanism in command.removed):
            message = "Attempt to delete a user credential that does not exist"
            return SecurityOutcome(MetadataError.UNKNOWN_CREDENTIAL, message)
        for mechanism in command.removed:
            self._credentials.pop((command.user, mechanism), None)
        for credential in command.credentials:
            self._credentials[command.user, credential.mechanism] = credential
        return SecurityOutcome()
