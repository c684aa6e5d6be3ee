"""Evaluate Kafka ACLs for one client, with the semantics of Kafka's authorizer.

A super user may do everything. For other users, a matching DENY overrides every ALLOW, and at least one ALLOW is
required. READ, WRITE, DELETE and ALTER imply DESCRIBE, and ALTER_CONFIGS implies DESCRIBE_CONFIGS.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from enum import IntEnum
from typing import Final, Protocol

from seatrial.server.state.security import EVERYTHING, PREFIXED, Acl

ANONYMOUS: Final = "User:ANONYMOUS"
EVERYBODY: Final = "User:*"
CLUSTER_NAME: Final = "kafka-cluster"
REMEMBERED_MAX: Final = 10_000  # cached decisions per client


class Resource(IntEnum):
    """Kafka's `ResourceType`."""

    TOPIC = 2
    GROUP = 3
    CLUSTER = 4
    TRANSACTIONAL_ID = 5
    DELEGATION_TOKEN = 6
    USER = 7


class Operation(IntEnum):
    """Kafka's `AclOperation`."""

    ALL = 2
    READ = 3
    WRITE = 4
    CREATE = 5
    DELETE = 6
    ALTER = 7
    DESCRIBE = 8
    CLUSTER_ACTION = 9
    DESCRIBE_CONFIGS = 10
    ALTER_CONFIGS = 11
    IDEMPOTENT_WRITE = 12
    CREATE_TOKENS = 13
    DESCRIBE_TOKENS = 14
    TWO_PHASE_COMMIT = 15


class Permission(IntEnum):
    """Kafka's `AclPermissionType`."""

    DENY = 2
    ALLOW = 3


# Maps an operation to the operations that imply it when they are allowed.
_IMPLIED_BY: Final = {
    Operation.DESCRIBE: {Operation.READ, Operation.WRITE, Operation.DELETE, Operation.ALTER},
    Operation.DESCRIBE_CONFIGS: {Operation.ALTER_CONFIGS},
}


class Rules(Protocol):
    """The source of the ACLs, which is the cluster metadata (`state.security.Security`)."""

    @property
    def acls(self) -> Sequence[Acl]: ...


class Access:
    """ACL decisions for one principal ("User:alice") and host. They are cached, because every request is checked."""

    def __init__(self, principal: str, host: str, rules: Rules, super_users: Collection[str]) -> None:
        self._principals = (principal, EVERYBODY)
        self._hosts = (host, EVERYTHING)
        self._rules = rules
        self._is_super = principal in super_users
        self._of: Sequence[Acl] = ()  # the ACLs from which `_own` and `_known` were derived
        self._own: list[Acl] = []
        self._known: dict[tuple[int, int, str], bool] = {}

    def allows(self, operation: Operation, resource: Resource, name: str = CLUSTER_NAME) -> bool:
        """Return whether the client may perform the operation on the named resource."""
        if self._is_super:
            return True
        self._reload_if_changed()
        key = (operation, resource, name)
        known = self._known.get(key)
        if known is None:
            if len(self._known) >= REMEMBERED_MAX:
                self._known.clear()
            known = self._known[key] = self._weigh(operation, [a for a in self._about(resource) if a.covers(name)])
        return known

    def reads(self, topic: str) -> bool:
        return self.allows(Operation.READ, Resource.TOPIC, topic)

    def writes(self, topic: str) -> bool:
        return self.allows(Operation.WRITE, Resource.TOPIC, topic)

    def writes_as(self, transactional_id: str) -> bool:
        """Return whether the client may write with this transactional id."""
        return self.allows(Operation.WRITE, Resource.TRANSACTIONAL_ID, transactional_id)

    def allows_on_some(self, operation: Operation, resource: Resource) -> bool:
        """Return whether the operation is allowed on at least one possible resource of this type."""
        if self._is_super:
            return True
        self._reload_if_changed()
        told = self._about(resource)
        denying = [acl for acl in told if _denies(acl, operation)]
        return any(_allows(acl, operation) and not any(_hides(no, acl) for no in denying) for acl in told)

    def operations(self, resource: Resource, name: str, all_of_them: int) -> int:
        """Return the bitmask of the operations that the client may perform on the named resource (KIP-430).

        Only the operations in the bitmask `all_of_them` are considered.
        """
        allowed = (one for one in Operation if all_of_them >> one & 1 and self.allows(one, resource, name))
        return sum(1 << one for one in allowed)

    def _reload_if_changed(self) -> None:
        acls = self._rules.acls
        if acls is not self._of:
            self._of = acls
            self._own = [acl for acl in acls if acl.principal in self._principals and acl.host in self._hosts]
            self._known.clear()

    def _about(self, resource: Resource) -> Collection[Acl]:
        return [acl for acl in self._own if acl.resource == resource]

    def _weigh(self, operation: Operation, acls: Collection[Acl]) -> bool:
        return not any(_denies(acl, operation) for acl in acls) and any(_allows(acl, operation) for acl in acls)


def _allows(acl: Acl, operation: Operation) -> bool:
    wanted = {operation, Operation.ALL, *_IMPLIED_BY.get(operation, ())}
    return acl.permission == Permission.ALLOW and acl.operation in wanted


def _denies(acl: Acl, operation: Operation) -> bool:
    return acl.permission == Permission.DENY and acl.operation in (operation, Operation.ALL)


def _hides(denying: Acl, allowing: Acl) -> bool:
    """Return whether the DENY rule covers every resource that the ALLOW rule covers."""
    if denying.pattern == PREFIXED:
        return allowing.name.startswith(denying.name)
    return denying.name == EVERYTHING or (denying.pattern, denying.name) == (allowing.pattern, allowing.name)
