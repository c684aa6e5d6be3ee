"""Input that cannot work is rejected before anything starts, and no option or file of the user is lost."""

import json
import logging
import shlex
from pathlib import Path

import click
import pytest

from seatrial.cli.command_group import COMMAND_SECTIONS
from seatrial.cli.parser import command_line, run_arguments
from seatrial.harness.output.rundir import client_log_of
from seatrial.harness.proxy.process import parser as proxy_parser
from seatrial.harness.trial.settings.output_directory import claimed, run_output
from seatrial.inputs.files import SETTINGS_MAX

BARE = 'name = "bare"\ncommand = ["true"]\nports = { peer = 7000 }\n'
WITH_HTTP = BARE + 'endpoints = { http = "http://{peer_address}" }\nstatus = { url = "http://a/", leader = "leader" }\n'
COMMANDS = command_line().commands


@pytest.fixture(autouse=True)
def directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("bare.toml").write_text(BARE)
    Path("http.toml").write_text(WITH_HTTP)
    yield
    monkeypatch.undo()


def dry_run(capsys, words):
    assert run_arguments(["run", "--dry-run", "--json", *shlex.split(words)]) == 0
    printed = capsys.readouterr()
    return json.loads(printed.out)["trial"], printed.err


def rejection(capsys, words):
    assert run_arguments(shlex.split(words)) == 64
    return capsys.readouterr().err


@pytest.mark.parametrize("name", COMMANDS)
def test_no_repeated_option_is_ignored_in_silence(name, capsys):
    command = COMMANDS[name]
    arguments = ["x" for one in command.params if isinstance(one, click.Argument) and one.required]
    for option in command.params:
        if not isinstance(option, click.Option) or option.is_flag:
            continue
        flag = option.opts[0]
        context = command.make_context(name, [*arguments, f"{flag}=11", f"{flag}=22"])
        assert "22" in str(context.params[option.name])
        is_honored = "11" in str(context.params[option.name])
        assert is_honored or f"{flag} was given more than once; using" in capsys.readouterr().err, flag


def test_repeated_lists_are_joined_and_a_repeated_amount_is_replaced(capsys):
    trial, said = dry_run(capsys, "--faults kill --faults pause --seed 1 --seed 2 --env local --env local")
    assert (trial["faults"], trial["seed"]) == (["kill", "pause"], 2)
    assert said == "seatrial: --seed was given more than once; using 2\n"


@pytest.mark.parametrize(
    ("words", "key", "value"),
    [
        ("--faults all --faults none", "faults", []),
        ("--faults none --faults kill", "faults", ["kill"]),
        ("--faults all,-kill --faults pause", "faults", ["pause"]),
        ("--system http.toml --faults messages --faults kill", "faults", ["kill"]),
        ("--system http.toml --workload log --workload kv", "workloads", ["kv"]),
        ("--workload kv,set --workload kv", "workloads", ["kv"]),
        ("--env local --env sim", "environment", "sim"),
    ],
)
def test_the_last_value_counts_if_the_values_cannot_be_joined(words, key, value, capsys):
    trial, said = dry_run(capsys, words)
    flag, last = words.split()[-2:]
    assert trial.get(key, []) == value
    assert f"seatrial: {flag} was given more than once; using {last}\n" in said


def test_the_proxy_uses_the_last_value_of_an_option(capsys):
    assert proxy_parser().parse_args(["--seed", "1", "--seed", "2"]).seed == 2
    assert "--seed was given more than once; using 2" in capsys.readouterr().err


def test_an_option_from_the_environment_may_have_spaces(monkeypatch):
    monkeypatch.setenv("SEATRIAL_CONTROL_TOKEN", "two words")
    assert COMMANDS["up"].make_context("up", []).params["control_token"] == "two words"


@pytest.mark.parametrize("words", ["big.toml", "--plan big.toml", "--plan big.json"])
def test_an_oversized_file_is_rejected(words, capsys):
    with Path(words.split()[-1]).open("wb") as file:
        file.truncate(SETTINGS_MAX + 1)
    assert "the file is too large" in rejection(capsys, f"run --dry-run {words}")


@pytest.mark.parametrize("more", ["", "--repeat 2"])
@pytest.mark.parametrize("name", ["trial.toml", "report.html", "nodes/notes", "seed-1/notes"])
def test_a_run_overwrites_no_file(name, more, capsys):
    mine = Path("out", name)
    mine.parent.mkdir(parents=True)
    mine.write_text("mine")
    assert "would overwrite out/" in rejection(capsys, f"run --seed 1 --out out {more}")
    assert mine.read_text() == "mine"


@pytest.mark.parametrize("text", ["", "mine\n"])
def test_the_log_of_a_script_is_kept_apart_from_that_of_the_clients(text):
    Path("out/nodes").mkdir(parents=True)
    Path("out/seed-1.log").write_text("mine")
    Path("out/verdict.json").touch()
    Path("out/log.txt").write_text(text)
    with run_output(Path("out"), Path("unused")) as run, client_log_of(run):
        logging.getLogger("library").error("lost its connection")
    assert Path("out/log.txt").read_text() == text
    assert "lost its connection" in Path("out/clients.log").read_text()


def test_a_run_shares_its_directory_with_other_files_but_not_with_another_command(capsys):
    with run_output(Path(), Path("unused")) as run:
        assert run.root == Path()
    with claimed(Path()):
        assert "another command is writing" in rejection(capsys, "run --out .")


@pytest.mark.parametrize(
    ("words", "reason"),
    [
        ("--system http.toml --faults messages", "messages requires the built-in server"),
        ("--system http.toml --faults drop-response", "or a database"),
        ("--system http.toml --faults kill:follower --nodes 1", "has no follower"),
        ("--system bare.toml", "has no client for bare"),
        ("--system http.toml --workload log", "no Kafka endpoint"),
        ("--system bare.toml --client exec:no-such-program", "no executable program no-such-program"),
        ("--option durability=fsinc", "option durability"),
        ("--option unsafe=stale-read", "stale-reads"),
        ("--system redis --option appendfsinc=always", "did you mean 'appendfsync'"),
        ("--system nats --option storge=memory", "did you mean 'storage'"),
    ],
)
def test_a_dry_run_rejects_what_cannot_run(words, reason, capsys):
    assert reason in rejection(capsys, f"run --dry-run {words}")


@pytest.mark.parametrize(
    "words",
    [
        "--system http.toml --faults kill:follower",
        "--system bare.toml --client exec:true",
        "--faults messages,drop-response --option durability=fsync --option tls=true --option segment.bytes=65536",
    ],
)
def test_a_dry_run_accepts_what_can_run(words, capsys):
    dry_run(capsys, words)


def test_builtin_is_another_name_of_the_built_in_server(capsys):
    Path("trial.toml").write_text('system = "builtin"')
    assert dry_run(capsys, "--system builtin --env sim")[0]["system"] == "own"
    assert dry_run(capsys, "trial.toml")[0]["system"] == "own"


@pytest.mark.parametrize("arguments", [[], ["--help"]])
def test_the_help_leads_with_the_three_commands_of_the_readme(arguments, capsys):
    run_arguments(arguments)
    first_words = [line.split()[0] for line in capsys.readouterr().out.splitlines()[:24] if line[:3].strip()]
    assert [word for word in first_words if word in COMMANDS][:3] == ["stress", "search", "library"]


def test_the_help_groups_all_commands_and_hides_old_aliases(capsys):
    run_arguments(["--help"])
    lines = capsys.readouterr().out.partition("Start here:")[2].splitlines()
    assert [line.split()[0] for line in lines if line[:3].strip() and line[0] == " "] == list(COMMANDS)
    assert list(COMMANDS) == " ".join(COMMAND_SECTIONS.values()).split()
    run_arguments(["run", "--help"])
    assert "--etcd-version" not in capsys.readouterr().out
