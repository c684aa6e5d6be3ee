"""Handlers for ACLs and users' SCRAM credentials.

Invariant: an entry type that older nodes cannot read is written only when all live nodes support it.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Sequence
from itertools import groupby
from typing import Any, Final

from seatrial.server.kafka.auth.acls import CLUSTER_NAME, Operation, Permission, Resource
from seatrial.server.kafka.auth.scram import HASHES, ITERATIONS_MAX, ITERATIONS_MIN, derived
from seatrial.server.kafka.context import Call
from seatrial.server.kafka.controller import Refused, propose, timeout_s
from seatrial.server.kafka.protocol.codec import message
from seatrial.server.kafka.protocol.errors import ErrorCode
from seatrial.server.state.metadata import Command, MetadataResult
from seatrial.server.state.security import (
    ANY,
    LITERAL,
    MATCH,
    PREFIXED,
    Acl,
    AclFilter,
    AddAcls,
    RemoveAcls,
    SetCredentials,
)

_RESOURCES: Final = frozenset(Resource)
_OPERATIONS: Final = frozenset(Operation)
_PERMISSIONS: Final = frozenset(Permission)
_NO_ACLS: Final = "No Authorizer is configured."


async def _carried_out(call: Call, command: Command) -> MetadataResult:
    """Propose a security command if all nodes support it. Raises Refused."""
    if not call.backend.knows_security():
        text = "not all nodes of this cluster support users and ACLs yet; upgrade them first"
        raise Refused(ErrorCode.UNSUPPORTED_VERSION, text)
    return await propose(call.backend, command, timeout_s(call.settings.metadata_timeout_ms))


# ---- ACLs ----------------------------------------------------------------------------------------------------------


async def create_acls(call: Call) -> Any:
    """Handle CreateAcls versions 1 to 3. Valid ACLs are created even if others in the request are invalid."""
    creations, codec = call.request.creations, message("CreateAclsResponse")
    result = codec.structure("AclCreationResult")
    if not call.settings.has_acls:
        off = {"error_code": ErrorCode.SECURITY_DISABLED, "error_message": _NO_ACLS}
        return codec.new(results=[result(**off) for _ in creations])
    reasons = [_refusal_of(creation) for creation in creations]
    acls = [_acl(creation) for creation, reason in zip(creations, reasons, strict=True) if reason is None]
    failure: dict[str, Any] = {"error_message": None}
    if acls:
        try:
            await _carried_out(call, AddAcls(acls))
        except Refused as refused:
            failure = {"error_code": refused.error, "error_message": refused.text}
    return codec.new(
        results=[
            result(**failure) if reason is None else result(error_code=ErrorCode.INVALID_REQUEST, error_message=reason)
            for reason in reasons
        ]
    )


def _acl(creation: Any) -> Acl:
    return Acl(
        creation.resource_type,
        creation.resource_pattern_type,
        creation.resource_name,
        creation.principal,
        creation.host,
        creation.operation,
        creation.permission_type,
    )


def _refusal_of(creation: Any) -> str | None:
    """Return the reason why an ACL is invalid, or None."""
    if creation.resource_type not in _RESOURCES or creation.operation not in _OPERATIONS:
        return "an ACL must name one resource type and one operation"
    if creation.resource_pattern_type not in (LITERAL, PREFIXED) or creation.permission_type not in _PERMISSIONS:
        return "an ACL must have a LITERAL or PREFIXED pattern, and an ALLOW or DENY permission"
    if not creation.resource_name or not creation.host:
        return "an ACL must name a resource and a host; use * to match all"
    if creation.resource_type == Resource.CLUSTER and creation.resource_name != CLUSTER_NAME:
        return f"The only valid name for the CLUSTER resource is {CLUSTER_NAME}"
    kind, colon, name = creation.principal.partition(":")
    if not colon or not kind or not name:
        return (
            f"Could not parse principal from `{creation.principal}` (no colon is present separating the type and name)"
        )
    return None


def _filter(asked: Any) -> AclFilter:
    return AclFilter(
        asked.resource_type_filter,
        asked.pattern_type_filter,
        asked.resource_name_filter,
        asked.principal_filter,
        asked.host_filter,
        asked.operation,
        asked.permission_type,
    )


def _refusal_of_filter(asked: Any) -> str | None:
    known = (
        asked.resource_type_filter in {ANY, *_RESOURCES}
        and asked.pattern_type_filter in {ANY, MATCH, LITERAL, PREFIXED}
        and asked.operation in {ANY, *_OPERATIONS}
        and asked.permission_type in {ANY, *_PERMISSIONS}
    )
    return None if known else "The filter contains UNKNOWN elements."


def describe_acls(call: Call) -> Any:
    """Handle DescribeAcls versions 1 to 3."""
    codec = message("DescribeAclsResponse")
    if not call.settings.has_acls:
        return codec.new(error_code=ErrorCode.SECURITY_DISABLED, error_message=_NO_ACLS)
    reason = _refusal_of_filter(call.request)
    if reason is not None:
        return codec.new(error_code=ErrorCode.INVALID_REQUEST, error_message=reason)
    resource, description = codec.structure("DescribeAclsResource"), codec.structure("AclDescription")
    wanted = _filter(call.request)
    found = [acl for acl in call.backend.metadata.security.acls if wanted.takes(acl)]
    return codec.new(
        error_message=None,
        resources=[
            resource(
                resource_type=kind,
                resource_name=name,
                pattern_type=pattern,
                acls=[
                    description(
                        principal=acl.principal,
                        host=acl.host,
                        operation=acl.operation,
                        permission_type=acl.permission,
                    )
                    for acl in acls
                ],
            )
            for (kind, pattern, name), acls in groupby(found, key=lambda acl: (acl.resource, acl.pattern, acl.name))
        ],
    )


async def delete_acls(call: Call) -> Any:
    """Handle DeleteAcls versions 1 to 3. The filters are matched when the command is applied."""
    filters, codec = call.request.filters, message("DeleteAclsResponse")
    result, matching = codec.structure("DeleteAclsFilterResult"), codec.structure("DeleteAclsMatchingAcl")
    if not call.settings.has_acls:
        off = {"error_code": ErrorCode.SECURITY_DISABLED, "error_message": _NO_ACLS}
        return codec.new(filter_results=[result(**off) for _ in filters])
    reasons = [_refusal_of_filter(asked) for asked in filters]
    good = [_filter(asked) for asked, reason in zip(filters, reasons, strict=True) if reason is None]
    failure: dict[str, Any] = {"error_message": None}
    removed: Sequence[Sequence[Acl]] = ()
    if good and call.backend.metadata.security.is_used:
        try:
            removed = (await _carried_out(call, RemoveAcls(good))).removed_acls
        except Refused as refused:
            failure = {"error_code": refused.error, "error_message": refused.text}
    gone = iter(removed or [()] * len(good))
    results = []
    for reason in reasons:
        if reason is not None:
            results.append(result(error_code=ErrorCode.INVALID_REQUEST, error_message=reason))
            continue
        acls = [
            matching(
                error_message=None,
                resource_type=acl.resource,
                resource_name=acl.name,
                pattern_type=acl.pattern,
                principal=acl.principal,
                host=acl.host,
                operation=acl.operation,
                permission_type=acl.permission,
            )
            for acl in next(gone)
        ]
        results.append(result(matching_acls=acls, **failure))
    return codec.new(filter_results=results)


# ---- SCRAM credentials ---------------------------------------------------------------------------------------------


async def alter_user_scram_credentials(call: Call) -> Any:
    """Handle AlterUserScramCredentials version 0. Each user's changes are applied atomically."""
    request, codec = call.request, message("AlterUserScramCredentialsResponse")
    result = codec.structure("AlterUserScramCredentialsResult")
    changes = [*request.deletions, *request.upsertions]
    times = Counter((change.name, change.mechanism) for change in changes)

    async def one(user: str) -> Any:
        upsertions = [change for change in request.upsertions if change.name == user]
        deletions = [change.mechanism for change in request.deletions if change.name == user]
        try:
            if any(times[user, change.mechanism] > 1 for change in changes if change.name == user):
                text = "A user credential cannot be altered twice in the same request"
                raise Refused(ErrorCode.DUPLICATE_RESOURCE, text)
            _refuse_credentials(user, [*deletions, *(change.mechanism for change in upsertions)], upsertions)
            credentials = [
                derived(user, new.mechanism, bytes(new.salt), new.iterations, bytes(new.salted_password))
                for new in upsertions
            ]
            await _carried_out(call, SetCredentials(user, credentials, deletions))
        except Refused as refused:
            return result(user=user, error_code=refused.error, error_message=refused.text)
        return result(user=user, error_message=None)

    users = dict.fromkeys(change.name for change in changes)
    return codec.new(results=await asyncio.gather(*map(one, users)))


def _refuse_credentials(user: str, mechanisms: Sequence[int], upsertions: Sequence[Any]) -> None:
    """Raise Refused for credentials that Kafka would also reject."""
    if not user:
        raise Refused(ErrorCode.UNACCEPTABLE_CREDENTIAL, "Username must not be empty")
    if any(mechanism not in HASHES for mechanism in mechanisms):
        raise Refused(ErrorCode.UNSUPPORTED_SASL_MECHANISM, "Unknown SCRAM mechanism")
    for new in upsertions:
        if new.iterations < ITERATIONS_MIN:
            raise Refused(ErrorCode.UNACCEPTABLE_CREDENTIAL, "Too few iterations")
        if new.iterations > ITERATIONS_MAX:
            raise Refused(ErrorCode.UNACCEPTABLE_CREDENTIAL, "Too many iterations")
        if not new.salt or not new.salted_password:
            raise Refused(ErrorCode.UNACCEPTABLE_CREDENTIAL, "a credential requires a salt and a salted password")


def describe_user_scram_credentials(call: Call) -> Any:
    """Handle DescribeUserScramCredentials version 0.

    Report mechanisms and iterations for the given users, or for all.
    """
    codec = message("DescribeUserScramCredentialsResponse")
    result, info = codec.structure("DescribeUserScramCredentialsResult"), codec.structure("CredentialInfo")
    credentials = sorted(call.backend.metadata.security.credentials.values())
    wanted = Counter(user.name for user in call.request.users or ()) or Counter({c.user: 1 for c in credentials})
    results = []
    for user, times in wanted.items():
        own = [info(mechanism=c.mechanism, iterations=c.iterations) for c in credentials if c.user == user]
        if times > 1:
            text = f"Cannot describe SCRAM credentials for the same user twice in a single request: {user}"
            results.append(result(user=user, error_code=ErrorCode.DUPLICATE_RESOURCE, error_message=text))
        elif not own:
            text = f"Attempt to describe a user credential that does not exist: {user}"
            results.append(result(user=user, error_code=ErrorCode.RESOURCE_NOT_FOUND, error_message=text))
        else:
            results.append(result(user=user, error_message=None, credential_infos=own))
    return codec.new(error_message=None, results=results)


def describe_client_quotas(call: Call) -> Any:
    """Handle DescribeClientQuotas 0 and 1 with an empty list. `kafka-configs` sends it when it describes a user."""
    return message("DescribeClientQuotasResponse").new(error_message=None, entries=())
