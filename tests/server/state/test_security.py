"""ACLs and credentials in the cluster's metadata."""

from __future__ import annotations

from seatrial.server.raft.ids import Index, Term
from seatrial.server.raft.messages import COMMAND, Entry
from seatrial.server.state.cluster_model import MetadataError
from seatrial.server.state.metadata import MetadataMachine, decode_command, encode_command
from seatrial.server.state.security import (
    LITERAL,
    MATCH,
    PREFIXED,
    Acl,
    AclFilter,
    AddAcls,
    Credential,
    RemoveAcls,
    SecurityCommand,
    SetCredentials,
)


def acl(name: str, pattern: int = LITERAL, principal: str = "User:a") -> Acl:
    return Acl(2, pattern, name, principal, "*", 3, 3)


def test_acls_are_kept_once_in_order_and_go_by_the_filters_that_take_them() -> None:
    machine = MetadataMachine()
    done = applier(machine)
    acls = [acl("orders"), acl("*"), acl("ord", PREFIXED), acl("orders", principal="User:b")]
    done(AddAcls(acls[:2]))
    first = machine.acls
    done(AddAcls([*acls, acls[0]]))
    assert machine.acls == tuple(sorted(acls)) and machine.acls is not first
    matching = AclFilter(pattern=MATCH, name="orders", principal="User:a")
    removed = done(RemoveAcls([matching, AclFilter(name="nothing")])).removed_acls
    assert [{one.name for one in found} for found in removed] == [{"orders", "*", "ord"}, set()]
    assert machine.acls == (acls[3],)


def test_credentials_of_one_user_change_together_or_not_at_all() -> None:
    machine = MetadataMachine()
    done = applier(machine)
    one, two = (Credential("u", number, 4096, b"s", b"stored", b"server") for number in (1, 2))
    done(SetCredentials("u", [one], []))
    refused = done(SetCredentials("u", [two], [2]))
    assert refused.error == MetadataError.UNKNOWN_CREDENTIAL
    assert machine.security.credentials == {("u", 1): one}
    done(SetCredentials("u", [two], [1]))
    assert machine.security.credentials == {("u", 2): two}


def test_a_snapshot_holds_both_and_nothing_of_them_where_there_are_none() -> None:
    machine = MetadataMachine()
    assert b"acls" not in b"".join(machine.snapshot_parts())
    done = applier(machine)
    done(AddAcls([acl("orders")]))
    done(SetCredentials("u", [Credential("u", 1, 4096, b"s", b"stored", b"server")], []))
    other = MetadataMachine()
    other.restore(b"".join(machine.snapshot_parts()))
    assert (other.acls, other.security.credentials) == (machine.acls, machine.security.credentials)
    assert b"".join(other.snapshot_parts()) == b"".join(machine.snapshot_parts())


def applier(machine: MetadataMachine):  # type: ignore[no-untyped-def]
    """Applies commands, as they are in a log, at one index after the other."""
    index = 0

    def apply(command: SecurityCommand):  # type: ignore[no-untyped-def]
        nonlocal index
        index += 1
        data = encode_command(command, request_id=bytes(16))
        assert decode_command(data) == command
        return machine.apply(Entry(Term(1), Index(index), COMMAND, data))

    return apply
