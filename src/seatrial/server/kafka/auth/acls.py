"""What one client may do: Kafka's ACLs, as its own authorizer weighs them.

Rule: a super user may do everything; else one ACL that denies beats all that allow; else one that allows is needed.
Whoever may read, write, delete or alter a thing may describe it too; whoever may alter its settings may see them.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from enum import IntEnum
from typing import Final, Protocol

from seatrial.server.state.security import EVERYTHING, PREFIXED, Acl

ANONYMOUS: Final = "User:ANONYMOUS"
EVERYBODY: Final = "User:*"
CLUSTER_NAME: Final = "kafka-cluster"
REMEMBERED_MAX: Final = 10_000  # decisions of one client


class Resource(IntEnum):
    """Kinds of things that ACLs are about; Kafka's `ResourceType`."""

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


# Of an operation: those of which each brings it along, where it is allowed.
_IMPLIED_BY: Final = {
    Operation.DESCRIBE: {Operation.READ, Operation.WRITE, Operation.DELETE, Operation.ALTER},
    Operation.DESCRIBE_CONFIGS: {Operation.ALTER_CONFIGS},
}


class Rules(Protocol):
    """Where the ACLs are (`machines.security.Security`, as part of the metadata)."""

    @property
    def acls(self) -> Sequence[Acl]: ...


class Access:
    """Of one client, by its principal ("User:alice") and address; asked for each request, so it remembers."""

    def __init__(self, principal: str, host: str, rules: Rules, super_users: Collection[str]) -> None:
        self._principals = (principal, EVERYBODY)
        self._hosts = (host, EVERYTHING)
        self._rules = rules
        self._is_super = principal in super_users
        self._of: Sequence[Acl] = ()  # the ACLs that `_own` and `_known` follow from
        self._own: list[Acl] = []
        self._known: dict[tuple[int, int, str], bool] = {}

    def allows(self, operation: Operation, resource: Resource, name: str = CLUSTER_NAME) -> bool:
        """Whether it may do this with the thing of that name."""
        if self._is_super:
            return True
        self._look()
        key = (operation, resource, name)
        known = self._known.get(key)
        if known is None:
            if len(self._known) >= REMEMBERED_MAX:
                self._known.clear()
            known = self._known[key] = self._weigh(operation, [a for a in self._about(resource) if a.covers(name)])
        return known

    def reads(self, topic: str) -> bool:
        """Whether it may read the topic's records."""
        return self.allows(Operation.READ, Resource.TOPIC, topic)

    def writes(self, topic: str) -> bool:
        """Whether it may write to the topic."""
        return self.allows(Operation.WRITE, Resource.TOPIC, topic)

    def writes_as(self, transactional_id: str) -> bool:
        """Whether it may write under this id."""
        return self.allows(Operation.WRITE, Resource.TRANSACTIONAL_ID, transactional_id)

    def allows_on_some(self, operation: Operation, resource: Resource) -> bool:
        """Whether there can be a thing of this kind that it may do this with."""
        if self._is_super:
            return True
        self._look()
        told = self._about(resource)
        denying = [acl for acl in told if _denies(acl, operation)]
        return any(_allows(acl, operation) and not any(_hides(no, acl) for no in denying) for acl in told)

    def operations(self, resource: Resource, name: str, all_of_them: int) -> int:
        """Of these operations, given as bits, those that it may do (KIP-430)."""
        allowed = (one for one in Operation if all_of_them >> one & 1 and self.allows(one, resource, name))
        return sum(1 << one for one in allowed)

    def _look(self) -> None:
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
    """Whether nothing is left of what one allows, because the other denies all of it."""
    if denying.pattern == PREFIXED:
        return allowing.name.startswith(denying.name)
    return denying.name == EVERYTHING or (denying.pattern, denying.name) == (allowing.pattern, allowing.name)
