//! etcdctl on a terminal: line editor, prompts, `top`.
#![cfg(target_os = "linux")]

pub(super) mod pty;

use pty::{TIMEOUT, Terminal};
use retcd_testkit::fixture::until_keys;
use retcd_testkit::wait::Deadline;
use retcd_testkit::{Cluster, Member, Plan, Port, Tool, binary, server_binary};

const INTERRUPT: &str = "\x03";
const END: &str = "\x04";
const UP: &str = "\x1b[A";
const LEFT: &str = "\x1b[D";
const BACKSPACE: &str = "\x7f";
const ENTER: &str = "\r";

fn start() -> (Member, Tool) {
    let member = Member::start(&server_binary(), &[]);
    let tool = Tool::new(&binary("etcdctl"), &member.endpoint());
    let tool = tool.with_env("TERM", "xterm").with_env("NO_COLOR", "");
    (member, tool)
}

fn at_terminal(tool: &Tool, args: &[&str]) -> Terminal {
    Terminal::start(&tool.command(args))
}

/// Types a line into the editor of `-i`, once it is there.
fn enter(terminal: &mut Terminal, line: &str) {
    terminal.until_echo_is(false);
    terminal.keys(line);
    terminal.keys(ENTER);
}

#[test]
fn a_transaction_is_typed_with_corrections_and_history() {
    let (_member, tool) = start();
    let mut terminal = at_terminal(&tool, &["txn", "-i"]);
    terminal.expect("compares:");
    enter(&mut terminal, &format!("mod(\"k\") = \"7{BACKSPACE}0\""));
    enter(&mut terminal, "");
    terminal.expect("success requests (get, put, del):");
    enter(&mut terminal, &format!("put k vaue{LEFT}{LEFT}l"));
    // The line before, with another key.
    enter(&mut terminal, &format!("{UP}\x01\x1bf\x1b[3~\x1b[3~ other"));
    enter(&mut terminal, "");
    terminal.expect("failure requests (get, put, del):");
    enter(&mut terminal, "");
    terminal.expect("SUCCESS");
    assert!(terminal.wait().success());
    assert_eq!(tool.expect(&["get", "k"]), "k\nvalue\n");
    assert_eq!(tool.expect(&["get", "other"]), "other\nvalue\n");
    assert!(terminal.echoes(), "the terminal is restored");
}

#[test]
fn a_pasted_transaction_keeps_its_lines_tabs_and_editing_keys() {
    let (_member, tool) = start();
    let lines = [
        ("put 1 'a\tb'", "a\tb"),
        ("t 2 b\x1b[Hu\x1b[Fc\x01p\x05d", "bcd"),
        ("put 3 grü\x7fu世\x02\x04", "gru"),
        ("put 4 wrong  \x17right", "right"),
        ("put 5 wrong\x1bb\x0bright", "right"),
        ("wrong v\x1b[1;5D\x15put 6 ", "v"),
        ("put 7 new\x1b[A\x1b[B", "new"),
    ];
    let mut terminal = at_terminal(&tool, &["txn", "-i"]);
    enter(&mut terminal, &format!("\r{}\r\r", lines.map(|(keys, _)| keys).join(ENTER)));
    terminal.finish();
    let values = tool.expect(&["get", "", "--prefix", "--print-value-only"]);
    assert_eq!(values.lines().collect::<Vec<_>>(), lines.map(|(_, value)| value));
}

#[test]
fn events_are_printed_while_many_lines_are_pasted() {
    let (_member, tool) = start();
    for number in 0..5 {
        tool.expect(&["put", "k", &format!("v{number}")]);
    }
    let mut terminal = at_terminal(&tool, &["watch", "-i"]);
    enter(&mut terminal, &["watch k --rev 1 --decode"; 100].join(ENTER));
    for number in (0..5).cycle().take(500) {
        terminal.expect(&format!("\nv{number}\r"));
    }
}

#[test]
fn ctrl_c_and_ctrl_d_end_a_transaction() {
    let (_member, tool) = start();
    let mut terminal = at_terminal(&tool, &["txn", "-i"]);
    terminal.expect("compares:");
    terminal.until_echo_is(false);
    terminal.keys("half a li");
    terminal.keys(INTERRUPT);
    assert_eq!(terminal.wait().code(), Some(130));
    assert!(terminal.echoes(), "the terminal is restored");

    let mut terminal = at_terminal(&tool, &["txn", "-i"]);
    terminal.expect("compares:");
    terminal.until_echo_is(false);
    terminal.keys(END);
    terminal.expect("Error: EOF");
    assert_eq!(terminal.wait().code(), Some(3));
}

#[test]
fn events_come_above_the_line_that_is_being_typed() {
    let (_member, tool) = start();
    let mut terminal = at_terminal(&tool, &["watch", "-i"]);
    enter(&mut terminal, "watch a --rev 1");
    tool.expect(&["put", "a", "first"]);
    terminal.expect("PUT\r\na\r\nfirst\r\n");
    // The line is erased, and drawn again below the event.
    terminal.keys("watch b --re");
    terminal.expect("watch b --re");
    tool.expect(&["put", "a", "second"]);
    terminal.expect("PUT\r\na\r\nsecond\r\n");
    terminal.expect("watch b --re");
    terminal.keys("v 1 --diff");
    terminal.keys(ENTER);
    tool.expect(&["put", "b", "third"]);
    terminal.expect("PUT b at revision");
    terminal.expect("+ third");
    enter(&mut terminal, "nonsense");
    terminal.expect("Invalid command nonsense (only support watch)");
    terminal.keys(INTERRUPT);
    assert_eq!(terminal.wait().code(), Some(130));
    assert!(terminal.echoes(), "the terminal is restored");
}

#[test]
fn a_failed_watch_restores_the_terminal() {
    let (_member, tool) = start();
    let mut terminal = at_terminal(&tool, &["watch", "-i"]);
    // A flag that does not exist ends the program while the next line is awaited already.
    enter(&mut terminal, "watch a --nope");
    terminal.expect("Error: unknown flag: --nope");
    assert_eq!(terminal.wait().code(), Some(128));
    assert!(terminal.echoes(), "the terminal is restored");
}

#[test]
fn a_lock_is_held_until_ctrl_c() {
    let (_member, tool) = start();
    let mut terminal = at_terminal(&tool, &["lock", "door"]);
    terminal.expect("door/");
    until_keys(&tool, "door/", 1);
    terminal.keys(INTERRUPT);
    assert!(terminal.wait().success());
    until_keys(&tool, "door/", 0);
}

#[test]
fn a_command_under_the_lock_has_the_terminal() {
    let (_member, tool) = start();
    let script = "test -t 1 && echo held $ETCD_LOCK_KEY; exit 4";
    let mut terminal = at_terminal(&tool, &["lock", "door", "--", "sh", "-c", script]);
    terminal.expect("held door/");
    assert_eq!(terminal.wait().code(), Some(4));
    until_keys(&tool, "door/", 0);
}

#[test]
fn a_command_under_the_lock_decides_about_ctrl_c() {
    let (_member, tool) = start();
    let script = "sleep 100 & trap 'echo sure; read code </dev/tty; exit $code' INT; echo held; \
                  while :; do sleep 0.1; done";
    let mut terminal = at_terminal(&tool, &["lock", "door", "--", "sh", "-c", script]);
    terminal.expect("held");
    terminal.keys(INTERRUPT);
    terminal.expect("sure");
    terminal.keys("4\n");
    assert_eq!(terminal.wait().code(), Some(4));
    until_keys(&tool, "door/", 0);
}

#[test]
fn a_leader_resigns_at_ctrl_c() {
    let (_member, tool) = start();
    let mut terminal = at_terminal(&tool, &["elect", "crown", "anna"]);
    terminal.expect("anna");
    terminal.keys(INTERRUPT);
    assert!(terminal.wait().success());
    until_keys(&tool, "crown/", 0);
}

#[test]
fn password_prompts_do_not_echo() {
    let (_member, tool) = start();
    let mut terminal = at_terminal(&tool, &["--user", "root", "put", "k", "v"]);
    terminal.expect("Password: ");
    terminal.until_echo_is(false);
    terminal.keys(&format!("sesame{BACKSPACE}e"));
    terminal.keys(ENTER);
    // Authentication is off, so any password works.
    terminal.expect("OK");
    assert!(terminal.wait().success());
    assert!(!terminal.screen().contains("sesam"), "{:?}", terminal.screen());
    assert!(terminal.echoes(), "the terminal is restored");

    let mut terminal = at_terminal(&tool, &["--user", "root", "get", "k"]);
    terminal.expect("Password: ");
    terminal.until_echo_is(false);
    terminal.keys(INTERRUPT);
    terminal.expect("Error: interrupted");
    assert_eq!(terminal.wait().code(), Some(1));
    assert!(terminal.echoes(), "the terminal is restored");
}

#[test]
fn new_passwords_are_typed_twice() {
    let (_member, tool) = start();
    let mut terminal = at_terminal(&tool, &["user", "add", "alice"]);
    terminal.expect("Password of alice: ");
    terminal.until_echo_is(false);
    terminal.keys(&format!("sesame{ENTER}"));
    terminal.expect("Type password of alice again for confirmation: ");
    terminal.until_echo_is(false);
    terminal.keys(&format!("open{ENTER}"));
    terminal.expect("Error: given passwords are different");
    assert_eq!(terminal.wait().code(), Some(128));
    assert!(!terminal.screen().contains("sesame"), "{:?}", terminal.screen());
}

#[test]
fn top_uses_the_alternate_screen() {
    let (_member, tool) = start();
    tool.expect(&["put", "/fruit/apple", "red"]);
    let mut terminal = at_terminal(&tool, &["top", "--interval", "100ms"]);
    terminal.expect("\x1b[?1049h");
    terminal.expect("etcdctl top - cluster");
    terminal.expect("leader m1");
    terminal.expect("/fruit/");
    // Changes are counted as they happen; one of the next frames has them.
    let deadline = Deadline::after(TIMEOUT);
    while !terminal.screen().contains("/vegetables/") {
        tool.expect(&["put", "/vegetables/leek", "green"]);
        deadline.check(&format!("{:?}", terminal.screen()));
    }
    terminal.keys("q");
    terminal.expect("\x1b[?1049l");
    assert!(terminal.wait().success());
    assert!(terminal.echoes(), "the terminal is restored");

    let mut terminal = at_terminal(&tool, &["top", "--no-keys"]);
    terminal.expect("etcdctl top - cluster");
    terminal.keys(INTERRUPT);
    terminal.expect("\x1b[?1049l");
    assert!(terminal.wait().success());
    assert!(!terminal.screen().contains("PREFIXES"));
}

#[test]
fn views_have_colors_unless_they_are_turned_off() {
    let (member, tool) = start();
    for value in ["old", "new"] {
        tool.expect(&["put", "/fruit/apple", value]);
    }
    tool.expect(&["put", "/\x1b[5m/key", "{\"\\u001b[5m\":\"\u{9b}5m\"}"]);
    let unused = Port::reserve();
    let endpoints = format!("--endpoints={},{}", member.endpoint(), unused.address());
    let views: [(&[&str], &[&str]); 4] = [
        (
            &["top", "--count=1", &endpoints],
            &["\x1b[1mMEMBER", "\x1b[1;32mleader", "\x1b[1;31mdown"],
        ),
        (&["tree"], &["\x1b[1;34m/fruit/\x1b[0m", "── apple"]),
        (&["history", "/fruit/apple"], &["\x1b[31m    - old\x1b[0m", "\x1b[32m    + new\x1b[0m"]),
        (&["history", "/\x1b[5m/key"], &["\x1b[32m    + "]),
    ];
    for (args, parts) in views {
        let screen = |tool: &Tool| at_terminal(tool, args).finish();
        let colored = screen(&tool);
        assert!(parts.iter().all(|part| colored.contains(part)), "{colored:?}");
        assert!(!colored.contains("\x1b[5m") && !colored.contains('\u{9b}'), "{colored:?}");
        assert!(!screen(&tool.with_env("NO_COLOR", "1")).contains("\x1b[0m"), "{args:?}");
        assert!(!screen(&tool.with_env("TERM", "dumb")).contains('\x1b'), "{args:?}");
        assert!(!tool.expect(args).contains('\x1b'), "{args:?}");
    }
}

#[test]
fn only_a_terminal_gets_a_shortened_tree() {
    let (_member, tool) = start();
    for number in 0..23 {
        tool.expect(&["put", &format!("/registry/kind{number}/name"), ""]);
    }
    let screen = at_terminal(&tool, &["tree", "--depth=2"]).finish();
    assert!(screen.matches("kind").count() == 20 && screen.contains("… 3 more"), "{screen}");
    assert_eq!(tool.expect(&["tree", "--depth=2"]).matches("kind").count(), 0);
    assert_eq!(tool.expect(&["tree", "--depth=3"]).matches("kind").count(), 23);
}

#[tokio::test]
async fn without_a_majority_a_terminal_gets_the_member_list() {
    let mut cluster = Cluster::start(Plan::new(2)).await;
    cluster.kill(1);
    let mut shell = std::process::Command::new("sh");
    shell.args(["-c", "\"$0\" --endpoints=\"$1\" member list 2>/dev/null; echo code $?"]);
    let screen = Terminal::start(shell.arg(&*binary("etcdctl")).arg(cluster.endpoint(0))).finish();
    assert!(screen.contains(", started, ") && screen.contains("code 1"), "{screen}");
}

#[test]
fn long_work_shows_a_progress_bar() {
    let (_member, tool) = start();
    let mut terminal = at_terminal(&tool, &["check", "perf", "--duration", "1s"]);
    terminal.expect("check perf: ");
    terminal.expect("Throughput");
    terminal.wait();
    assert!(terminal.screen().contains('%'), "{:?}", terminal.screen());
}

#[test]
fn only_a_terminal_gets_invisible_characters_escaped() {
    const INVISIBLE: &str = "\u{202e}\u{200b}\u{2028}\u{3164}\u{feff}\u{e0041}";
    let name = format!("a{INVISIBLE}z");
    let (_member, tool) = start();
    tool.expect(&["put", &name, &format!("{name}\rend")]);
    tool.expect(&["limit", "set", "--prefix", &name, "--keys=5"]);
    let check = |screen: &str| {
        assert!(screen.contains(r"\u200b") && !screen.contains("\rend"), "{screen:?}");
        assert!(!screen.contains(|c| INVISIBLE.contains(c)), "{screen:?}");
    };
    let views: [&[&str]; 6] = [
        &["top", "--count=2", "--interval=100ms"],
        &["tree"],
        &["history", &name],
        &["history", "--values", &name],
        &["get", "--decode", &name],
        &["limit", "list"],
    ];
    for args in views {
        check(&at_terminal(&tool, args).finish());
        assert!(tool.expect(args).contains(&name), "{args:?}");
    }
    for flag in ["--diff", "--decode"] {
        let mut terminal = at_terminal(&tool, &["watch", "--rev=1", flag, &name]);
        terminal.expect("end");
        check(&terminal.screen());
    }
}

#[test]
fn top_with_a_count_leaves_its_last_frame() {
    let (_member, tool) = start();
    let screen = at_terminal(&tool, &["top", "--count=2", "--interval=100ms"]).finish();
    let (_, rest) = screen.split_once("\x1b[?1049l").unwrap();
    assert_eq!(rest.matches("etcdctl top - cluster").count(), 1, "{screen:?}");
}

#[test]
fn a_terminal_gets_the_levels_of_a_tree_that_fit() {
    let (_member, tool) = start();
    let leaves = |args: &[&str]| at_terminal(&tool, args).finish().matches("leaf").count();
    for number in 0..12 {
        tool.expect(&["put", &format!("/{number}/a/b/c/d/e/f/g/h/leaf"), ""]);
    }
    let screen = at_terminal(&tool, &["tree"]).finish();
    assert!(screen.lines().count() <= 100 && screen.contains("levels shown: 8;"), "{screen}");
    assert_eq!((leaves(&["tree", "/0/"]), leaves(&["tree", "--depth=0"])), (1, 12));
    assert_eq!(tool.expect(&["tree"]).matches("leaf").count(), 12);
}

#[tokio::test]
async fn doctor_merges_skipped_members_on_a_terminal() {
    let cluster = Cluster::start(Plan::new(2)).await;
    let tool = Tool::new(&binary("etcdctl"), &cluster.endpoint(0));
    let mut terminal = at_terminal(&tool, &["doctor", "--no-hashes"]);
    terminal.expect("Checks:");
    assert!(terminal.screen().contains("m0, m1: --no-hashes is set"), "{}", terminal.screen());
}

#[test]
fn a_restore_is_previewed_safely_and_confirmed() {
    let (_member, tool) = start();
    let key = format!("app/\x1b[2J{}", "x".repeat(300));
    tool.expect(&["put", &key, "\u{202e}old"]);
    tool.expect(&["put", &key, "new"]);
    for (answer, value) in [("", "new\n"), ("y", "\u{202e}old\n")] {
        let mut terminal = at_terminal(&tool, &["kv", "restore", "app/", "--rev=2", "--overwrite"]);
        terminal.expect("Apply? [y/N] ");
        let preview = terminal.screen();
        assert!(!preview.contains("\x1b[2J") && !preview.contains('\u{202e}'), "{preview}");
        assert!(preview.contains("x…"), "{preview}");
        terminal.keys(&format!("{answer}{ENTER}"));
        assert_eq!(terminal.wait().success(), answer == "y");
        assert_eq!(tool.expect(&["get", &key, "--print-value-only"]), value);
    }
}

#[test]
fn a_revert_keeps_a_deletion_that_was_made_during_its_question() {
    let (_member, tool) = start();
    for line in ["put job/1 x", "put job/2 x", "del job/ --prefix"] {
        tool.expect(&line.split(' ').collect::<Vec<_>>());
    }
    let mut terminal = at_terminal(&tool, &["kv", "revert", "4"]);
    terminal.expect("This changes 127.0.0.1:");
    tool.expect(&["put", "job/1", "y"]);
    tool.expect(&["del", "job/1"]);
    terminal.keys(&format!("y{ENTER}"));
    terminal.expect("(was changed by another client)");
    assert_eq!(terminal.wait().code(), Some(1));
    assert_eq!(tool.expect(&["get", "job/", "--prefix"]), "job/2\nx\n");

    tool.expect(&["del", "job/2"]);
    let mut terminal = at_terminal(&tool, &["kv", "revert", "8"]);
    terminal.expect("Apply? [y/N] ");
    for line in ["put job/2 y", "del job/2", "compact 10"] {
        tool.expect(&line.split(' ').collect::<Vec<_>>());
    }
    terminal.keys(&format!("y{ENTER}"));
    terminal.expect("a compaction hides whether");
    assert_eq!(terminal.wait().code(), Some(1));
}

#[test]
fn a_terminal_gets_one_screen_of_the_log() {
    let (_member, tool) = start();
    for _ in 0..70 {
        tool.expect(&["put", "k", "v"]);
    }
    let (screen, all) =
        (at_terminal(&tool, &["kv", "log", "k"]).finish(), ["kv", "log", "k", "--since=1h"]);
    assert!(screen.contains("(older changes: ") && !screen.contains("created k"), "{screen}");
    assert!(at_terminal(&tool, &all).finish().contains("created k"));
}

#[test]
fn an_export_through_a_terminal_has_no_progress_bar() {
    let (_member, tool) = start();
    tool.run_with_input(&["kv", "import", "-", "--yes"], &super::kv::keys(100, 1));
    // The export takes some seconds.
    tool.expect(&["limit", "set", "--prefix=ci/", "--reads=1"]);
    let saved = at_terminal(&tool, &["kv", "export", "ci/"]).finish();
    assert!(!saved.contains('\x1b') && saved.contains(r#"{"count":100}"#), "{saved}");
}
