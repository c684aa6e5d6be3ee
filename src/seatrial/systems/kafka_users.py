"""Kafka's operations on credentials, quotas and ACLs, from its protocol guide. The class also inherits all others."""

from typing import Any

from kafka.protocol import admin

from seatrial.api import Failed, abridged, operation
from seatrial.systems.kafka_coordinators import CoordinatorOperations
from seatrial.systems.kafka_requests import PREFIX, SECURITY_DISABLED, UNKNOWN_USER, Tolerating

ANY = 1  # in a filter of ACLs
EXACT_NAME = 0  # in a filter of quotas
MECHANISMS = {256: 1, 512: 2}  # of SCRAM, by the bits of their hash
RESOURCES = {"topic": 2, "group": 3, "transactional-id": 5}
PATTERNS = {"literal": 3, "prefixed": 4}
PERMISSIONS = {"allow": 3, "deny": 2}
ACTIONS = {"read": 3, "write": 4, "describe": 8, "all": 2}
QUOTAS = ("producer_byte_rate", "consumer_byte_rate", "request_percentage", "controller_mutation_rate")


def entity_of(key: str, kind: str) -> list[tuple[str, str | None]]:
    """Return the subject of a quota. A name of None stands for the default."""
    user, client = ("user", PREFIX + key), ("client-id", PREFIX + key)
    entities: dict[str, list[tuple[str, str | None]]] = {
        "client": [client],
        "user": [user],
        "both": [user, client],
        "default-client": [user, ("client-id", None)],
    }
    return entities[kind]


class UserOperations(CoordinatorOperations):
    """Each key also stands for a user. A broker describes it from its own metadata."""

    async def alter_credentials(self, key: str, deletions: list[Any], upsertions: list[Any]) -> None:
        request = admin.AlterUserScramCredentialsRequest(deletions=deletions, upsertions=upsertions)
        if not await self.supports(request, 0):
            raise Failed("this release has no SCRAM")
        async with self.until_shown(self.describe_user, key):
            await self.send(request, 0)

    @operation(arguments={"bits": tuple(MECHANISMS), "iterations": "4096..16384", "salt": "text 1..100"}, weight=0.7)
    async def set_password(self, key: str, bits: int, iterations: int, salt: str) -> Any:
        credential = (PREFIX + key, MECHANISMS[bits], iterations, salt.encode(), bytes(bits // 8))
        await self.alter_credentials(key, [], [credential])
        return {"bits": bits}

    @operation(arguments={"bits": "{set-password.bits}"}, weight=0.5)
    async def delete_password(self, key: str, bits: int) -> None:
        await self.alter_credentials(key, [(PREFIX + key, MECHANISMS[bits])], [])

    @operation(reads=True, after=["set-password"])
    async def describe_user(self, key: str) -> Any:
        user = admin.DescribeUserScramCredentialsRequest.UserName(name=PREFIX + key)
        with Tolerating(UNKNOWN_USER):
            (result,) = (await self.send(admin.DescribeUserScramCredentialsRequest(users=[user]), 0))["results"]
            return {"credentials": sorted(abridged(one.values()) for one in result["credential_infos"])}
        return None

    async def alter_quota(self, key: str, entity: str, name: str, rate: int | None) -> None:
        change = (name, float(rate or 0), rate is None)
        async with self.until_shown(self.quotas, key):
            await self.send(admin.AlterClientQuotasRequest(entries=[(entity_of(key, entity), [change])]), 0)

    @operation(arguments={"entity": "client|user|both|default-client", "name": QUOTAS, "rate": "1..2_000_000_000"})
    async def set_quota(self, key: str, entity: str, name: str, rate: int) -> Any:
        await self.alter_quota(key, entity, name, rate)
        return {"quota": [entity, name]}

    @operation(arguments={"quota": "{set-quota.quota}"}, weight=0.5)
    async def remove_quota(self, key: str, quota: list[str]) -> None:
        entity, name = quota
        await self.alter_quota(key, entity, name, None)

    @operation(reads=True, after=["set-quota"])
    async def quotas(self, key: str) -> Any:
        quotas = set()
        for kind in ("user", "client-id"):
            request = admin.DescribeClientQuotasRequest(components=[(kind, EXACT_NAME, PREFIX + key)], strict=False)
            for entry in (await self.send(request, 0))["entries"] or ():
                entity = " ".join(sorted(f"{one['entity_type']}={one['entity_name']}" for one in entry["entity"]))
                quotas |= {f"{entity} {one['key']}={one['value']}" for one in entry["values"]}
        return {"quotas": sorted(quotas)} if quotas else None

    @operation(
        arguments={
            "resource": tuple(RESOURCES),
            "pattern": tuple(PATTERNS),
            "action": tuple(ACTIONS),
            "permission": tuple(PERMISSIONS),
            "hosts": "list 1..50 of 1..254",
        },
        weight=0.8,
    )
    async def create_acls(
        self, key: str, resource: str, pattern: str, action: str, permission: str, hosts: list[int]
    ) -> Any:
        subject = (RESOURCES[resource], PREFIX + key, PATTERNS[pattern], f"User:{PREFIX}{key}")
        acls = [(*subject, f"127.0.0.{host}", ACTIONS[action], PERMISSIONS[permission]) for host in hosts]
        async with self.until_shown(self.acls, key):
            await self.send(admin.CreateAclsRequest(creations=acls), 1)
        return {"action": action, "host": hosts[0]}

    @operation(arguments={"action": "{create-acls.action}", "host": "optional {create-acls.host}"}, weight=0.5)
    async def delete_acls(self, key: str, action: str, host: int | None = None) -> None:
        wanted = (ANY, PREFIX + key, ANY, None, host and f"127.0.0.{host}", ACTIONS[action], ANY)
        async with self.until_shown(self.acls, key):
            await self.send(admin.DeleteAclsRequest(filters=[wanted]), 1)

    @operation(reads=True, after=["create-acls"])
    async def acls(self, key: str) -> Any:
        request, acls = admin.DescribeAclsRequest(ANY, PREFIX + key, ANY, None, None, ANY, ANY, version=1), []
        with Tolerating(SECURITY_DISABLED):
            for resource in (await self.send(request, 1))["resources"]:
                kind = resource["resource_type"], resource["pattern_type"]
                acls += [(*kind, acl["host"], acl["operation"], acl["permission_type"]) for acl in resource["acls"]]
        return {"acls": abridged(sorted(acls))} if acls else None
