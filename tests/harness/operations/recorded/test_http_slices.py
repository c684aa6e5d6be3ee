import json

import pytest

from seatrial.env import RealClock, Rng
from seatrial.harness.operations.recorded.file import HttpExchange
from seatrial.harness.operations.recorded.http_slices import NAMED_BY_SERVER, Rules, http_slices_of
from seatrial.harness.operations.recorded.library import SLICES_MAX, STEPS_MAX
from seatrial.harness.operations.recorded.progress import reading_checked_by
from seatrial.harness.recorder.objects import object_paths
from seatrial.harness.search.work.time_limit import OutOfTime, TimeLimit


def row(line, body=None, response=None, status=200, **fields):
    method, path = line.split()
    sent = {"body": json.dumps(body), "headers": {"content-type": "application/json"}} if body else {}
    return {"method": method, "path": path, "status": status, "response": json.dumps(response), **sent, **fields}


@pytest.fixture
def sliced(recording):
    def slices_of(rows, *objects, **rules):
        return http_slices_of(recording("http", rows), Rules(objects, **rules))

    return slices_of


def calls(understanding):
    return [[tuple(step.call) for step in one] for one in understanding.library.slices]


def test_interleaved_objects_become_slices_that_end_with_their_deletions(sliced):
    found = sliced(
        [
            row("GET /a", status=404),
            row("PUT /a"),
            row("PUT /b"),
            row("GET /_all"),
            row("POST /a/rows", {"table": "a", "a": 1}),
            row("GET /a"),
            row("POST /b/purge?keep=b"),
            row("DELETE /a"),
        ],
        "/{key}",
    )
    create, read = ("PUT /{key}", {}), ("GET /{key}", {})
    assert calls(found) == [
        [create, ("POST /{key}/rows", {"json": '{"table": "{key}", "a": 1}'}), read, ("DELETE /{key}", {})],
        [create, ("POST /{key}/purge", {"path": "/{key}/purge?keep={key}"}), read],
    ]
    assert found.deletions == {"DELETE /{key}": {}}
    assert found.omitted == {"name no object": 2}


def test_an_id_is_traced_from_a_response_to_a_path_a_query_a_header_and_a_body(sliced):
    rows = [
        row("PUT /a"),
        row("POST /a", {"state": "new-1"}, {"id": "7f3a", "state": "new-1"}, response_headers={"etag": '"1-x"'}),
        row("PUT /a/7f3a?rev=1-x", {"parent": "7f3a", "state": "new-1"}, {"rev": "2-y"}),
        row("DELETE /a/7f3a", headers={"if-match": '"2-y"'}),
    ]
    (steps,) = calls(sliced(rows, "/{key}"))
    assert steps[1:] == [
        ("POST /{key}", {"json": '{"state": "new-1"}', "returns": {"id": "id", "etag": "header:etag"}}),
        (
            "PUT /{key}/{id}",
            {
                "path": "/{key}/{@id}?rev={@etag}",
                "json": '{"parent": "{@id}", "state": "new-1"}',
                "returns": {"rev": "rev"},
            },
        ),
        ("DELETE /{key}/{id}", {"path": "/{key}/{@id}", "headers": {"if-match": '"{@rev}"'}}),
    ]


@pytest.mark.parametrize("customer", ["c7f3a", 1])
def test_an_object_gets_its_own_copy_of_what_it_refers_to(sliced, customer):
    rows = [
        row("POST /coupons", {"value": 5}, {"id": 1}),
        row("POST /customers", {"name": "ada"}, {"id": customer}),
        row("POST /orders", {"customer_id": customer, "name": "first", "buyer": "ada", "size": 1}, {"id": 1}),
        row("PUT /orders/1", {"customerId": customer, "order_id": 1}),
    ]
    (steps,) = calls(sliced(rows, "/orders/{key}"))
    other = '"{@other}"' if isinstance(customer, str) else "{@other}"
    order = f'{{"customer_id": {other}, "name": "{{key}}", "buyer": "{{key}}x1", "size": 1}}'
    assert steps == [
        ("POST /customers", {"json": '{"name": "{key}x1"}', "returns": {"other": "id"}}),
        ("POST /orders", {"json": order, "returns": {"id": "id"}}),
        ("PUT /orders/{key}", {"path": "/orders/{@id}", "json": f'{{"customerId": {other}, "order_id": {{@id}}}}'}),
    ]


def test_a_name_that_is_created_again_after_a_reset_is_a_new_object(sliced):
    test = [row("POST /tables", {"name": "a"}), row("POST /tables/a/rows"), row("POST /reset")]
    found = sliced(test * 2, "/tables/{key}")
    assert found.objects == 2 and found.changes == {"POST /tables": 2, "POST /tables/{key}/rows": 2}


def test_a_read_that_waits_for_a_change_is_omitted_although_it_was_quick(sliced):
    polls = [row(f"GET /a?{query}") for query in ("live=long-poll", "feed=longpoll", "index=3&wait=5s", "watch=true")]
    found = sliced([row("PUT /a?wait=true"), *polls, row("GET /a/watch?waiter=ada")], "/{key}")
    assert found.omitted == {"wait for a change": 4}
    assert (found.changes, found.reads) == ({"PUT /{key}": 1}, {"GET /{key}/watch": 1})


def test_an_id_that_the_client_chose_adds_no_step(sliced):
    rows = [row("POST /tags", {"id": "t1"}, {"id": "t1"}), row("PUT /orders/a", {"tag_id": "t1"})]
    assert calls(sliced(rows, "/orders/{key}")) == [[("PUT /orders/{key}", {"json": '{"tag_id": "t1"}'})]]


NUMBERED = [
    row("POST /v1/users", {"age": 1}, {"id": 1}),
    row("POST /v1/orders", {"name": "first", "size": 1}, None, 201, response_headers={"location": "/v1/orders/1"}),
    row("POST /v1/orders/1/items", {"size": 1, "order_id": 1}, {"item": {"id": 1}}),
    row("DELETE /v1/orders/1/items/1"),
    row("GET /v1/orders/1"),
]


def test_an_object_that_the_server_numbers_begins_with_its_creation(sliced):
    assert calls(sliced(NUMBERED, "/v1/orders/{key}")) == [
        [
            ("POST /v1/orders", {"json": '{"name": "{key}", "size": 1}', "returns": {"id": "header:location"}}),
            (
                "POST /v1/orders/{key}/items",
                {
                    "path": "/v1/orders/{@id}/items",
                    "json": '{"size": 1, "order_id": {@id}}',
                    "returns": {"id2": "item.id"},
                },
            ),
            ("DELETE /v1/orders/{key}/items/{id}", {"path": "/v1/orders/{@id}/items/{@id2}"}),
            ("GET /v1/orders/{key}", {"path": "/v1/orders/{@id}"}),
        ]
    ]


def test_an_object_may_be_named_in_the_body_of_its_creation(sliced):
    rows = [row("POST /indexes", {"uid": "books"}, {"task": 3}), row("GET /indexes/books")]
    expected = [("POST /indexes", {"json": '{"uid": "{key}"}'}), ("GET /indexes/{key}", {})]
    assert calls(sliced(rows, "/indexes/{key}")) == [expected]


@pytest.mark.parametrize(
    "request_",
    [
        row("POST /a/copy", {"to": "https://example.com/a"}),
        row("POST /a/copy", {"to": "db.example.com:5984"}),
        row("POST /a/copy", {"to": "localhost:22"}),
        row("POST /a/copy?to=http%3A%2F%2Fexample.com"),
        row("POST /a/copy", headers={"destination": "http://example.com/b"}),
        row("POST /a/copy") | {"body": '{"to": "http:\\/\\/example.com"}'},
        row("POST http://example.com/a"),
    ],
)
def test_a_request_that_names_a_host_is_never_replayed(sliced, request_):
    found = sliced([row("PUT /a"), request_], "/{key}")
    assert (calls(found), found.omitted) == ([[("PUT /{key}", {})]], {"name a host": 1})


def test_what_a_test_has_only_written_is_read_like_in_the_other_tests(sliced):
    rows = [row("PUT /a"), row("GET /a/doc1"), row("PUT /b"), row("PUT /b/doc2?force=1")]
    assert calls(sliced(rows, "/{key}"))[1][-1] == ("GET /{key}/{id}", {"path": "/{key}/doc2"})


def test_the_rules_correct_the_kinds(sliced):
    rows = [row("PUT /a"), row("POST /a/find"), row("GET /a/next"), row("POST /a/compact"), row("GET /a/wait", ms=9000)]
    rules = {"reads": "POST /{key}/find", "changes": "GET /{key}/next", "omitted": "POST /{key}/compact"}
    found = sliced(rows, "/{key}", **{name: frozenset([kind]) for name, kind in rules.items()})
    assert (list(found.changes), list(found.reads)) == (["PUT /{key}", "GET /{key}/next"], ["POST /{key}/find"])
    assert found.omitted == {"took over 2 s": 1, "are marked with omit": 1}


def test_a_long_life_is_cut_into_slices_that_each_create_the_object(sliced):
    rows = [row("PUT /a"), *(row("POST /a/rows", {"n": number}) for number in range(100))]
    slices = calls(sliced(rows, "/{key}"))
    assert all(one[0][0] == "PUT /{key}" and len(one) <= STEPS_MAX for one in slices)
    assert len({arguments["json"] for one in slices for _, arguments in one[1:]}) == 100


def test_an_object_gets_its_own_slice_and_sometimes_the_changes_of_others(sliced):
    rows = [row("PUT /a"), row("POST /a/fill"), row("GET /a"), row("PUT /b"), row("POST /b/seal"), row("GET /b/seal")]
    library = sliced(rows, "/{key}").library

    def first_changes(seed):
        length, supplied = library.supply(Rng(seed))
        return [next(supplied).operation for _ in range(length)]

    drawn = list(map(first_changes, range(50)))
    assert drawn == list(map(first_changes, range(50)))
    assert all(kinds[0] == "PUT /{key}" and kinds[1].startswith("GET") for kinds in drawn)
    assert ["PUT /{key}", "GET /{key}/seal", "GET /{key}", "POST /{key}/seal"] in drawn
    assert any({"POST /{key}/fill", "POST /{key}/seal"} <= set(kinds) for kinds in drawn)


def test_an_object_is_deleted_only_if_that_kind_has_chosen_its_slice(sliced):
    changes = [row(f"POST /a/{word}") for word in ("fill", "seal", "sort")]
    found = sliced([row("PUT /a"), *changes, row("GET /a"), row("DELETE /a")], "/{key}")

    def deletions(seed):
        length, supplied = found.library.supply(Rng(seed))
        kinds = [next(supplied).operation for _ in range(length + 30)]
        return kinds[:length].count("DELETE /{key}"), kinds[length:].count("DELETE /{key}")

    drawn = list(map(deletions, range(200)))
    assert (set(drawn), found.omitted) == ({(0, 0), (1, 0)}, {})
    assert 20 < drawn.count((1, 0)) < 60


def test_the_deletion_of_an_object_that_the_server_has_named_is_counted_as_omitted(sliced):
    found = sliced([*NUMBERED, row("DELETE /v1/orders/1")], "/v1/orders/{key}")
    assert (found.omitted[NAMED_BY_SERVER], "DELETE /v1/orders/{key}" in found.library.kinds) == (1, False)


@pytest.mark.parametrize(
    ("rows", "paths"),
    [
        ([row("PUT /a"), row("DELETE /a/doc"), row("DELETE /a"), row("DELETE /_session")], ["/{key}"]),
        ([row("DELETE /tasks?status=done"), row("DELETE /indexes/a")], ["/indexes/{key}"]),
        (NUMBERED, ["/v1/orders/{key}"]),
        ([row("PUT /kv/a"), row("GET /kv/a")], ["/kv/{key}"]),
        ([row("GET /health")], []),
    ],
)
def test_the_path_of_objects_is_proposed(rows, paths):
    assert object_paths([HttpExchange(**one) for one in rows]) == paths


@pytest.mark.parametrize("is_read_first", [True, False])
@pytest.mark.parametrize(
    ("own", "others"), [("id", {"owner_id": 1}), ("order_id", {"owner_id": 1}), ("id", {"items": [{"id": 1}]})]
)
def test_the_id_of_something_else_does_not_create_the_object_with_that_number(sliced, own, others, is_read_first):
    first, second = (row("POST /orders", {"size": number}, {**others, own: number}) for number in (1, 2))
    rows = [first, *[row("GET /orders/1")] * is_read_first, second, row("POST /orders/1/payment"), row("GET /orders/2")]
    found = calls(sliced(rows, "/orders/{key}"))
    assert [steps[0][1] for steps in found] == [{"json": f'{{"size": {n}}}', "returns": {"id": own}} for n in (1, 2)]
    assert "POST /orders/{key}/payment" in dict(found[0])


@pytest.mark.parametrize("fields", [("id", "customer_id"), ("customer_id", "id"), ("customer_id", "cart_id")])
def test_a_prerequisite_is_known_by_its_own_id_in_any_order_of_the_fields(sliced, fields):
    def cart(number):
        return row(
            "POST /carts", {"size": number}, {at: 3 - number if at == "customer_id" else number for at in fields}
        )

    rows = [cart(1), cart(2), row("POST /orders", {"cart_id": 2}, {"id": 7}), row("GET /orders/7")]
    (steps,) = calls(sliced(rows, "/orders/{key}"))
    assert [arguments["json"] for name, arguments in steps if name == "POST /carts"] == ['{"size": 2}']


@pytest.mark.parametrize(
    ("returned", "sent", "expected"),
    [
        ({"response_headers": {"etag": 'W/"7"'}}, {"headers": {"if-match": '"3", W/"7"'}}, '"3", W/"{@etag}"'),
        ({"response": '{"revision": 7}'}, {"headers": {"if-match": "7"}}, "{@revision}"),
        ({"response": '{"_version": 7, "_seq_no": 7}'}, {"path": "/a?if_seq_no=7"}, "if_seq_no={@seqno}"),
        ({"response": '{"ModifyIndex": 7}'}, {"path": "/a?cas=7"}, "cas={@modifyindex}"),
        ({"response": '{"rev": 7}'}, {"path": "/a/revisions/7"}, "/revisions/{@rev}"),
        ({"response": '{"version": 7}'}, {"body": '{"version": 7, "size": 7}'}, '{@version}, "size": 7}'),
        ({"response": '{"_seq_no": 7}'}, {"body": '{"version": 7}'}, '{"version": 7}'),
        ({"response": '{"rev": 7}'}, {"body": '{"base_price": 7, "base_version": 7}'}, '7, "base_version": {@rev}'),
        ({"body": '{"version": 7}', "response": '{"version": 7}'}, {"body": '{"version": 7, "a": 1}'}, ": 7,"),
    ],
)
def test_a_version_comes_from_the_replay_but_an_equal_number_does_not(sliced, returned, sent, expected):
    ((_, (_, arguments)),) = calls(sliced([row("PUT /a") | returned, row("PUT /a") | sent], "/{key}"))
    assert expected in str(arguments)


def test_among_many_objects_an_unusual_request_is_kept_and_the_others_are_counted(sliced):
    rows = [row(f"PUT /a{number}", {"n": number}) for number in range(SLICES_MAX + 5)]
    found = sliced([*rows, row("PUT /b", {"n": 0}, headers={"x-tag": "red"})], "/{key}")
    assert calls(found)[-1][0][1]["headers"] == {"x-tag": "red"}
    assert found.omitted == {"resemble many others that are replayed": 5}


def test_a_time_limit_ends_the_reading_of_a_large_recording(sliced):
    limit = TimeLimit(RealClock(), seconds=0)
    with reading_checked_by(limit.require_time_to_read):
        assert sliced([row("PUT /a")], "/{key}").objects == 1
        with pytest.raises(OutOfTime, match="while reading the recording"):
            sliced([row("PUT /a")] * 1000, "/{key}")


def test_a_slow_reading_shows_its_progress(sliced, monkeypatch, capsys):
    monkeypatch.setattr("seatrial.harness.operations.recorded.progress.FIRST_S", 0)
    sliced([row("GET /_up")] * 1000, "/{key}")
    assert capsys.readouterr().err.startswith("reading the recording requests-0.jsonl: ")
