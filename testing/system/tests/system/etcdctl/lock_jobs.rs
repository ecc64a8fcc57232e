//! The job of `lock` ends before its lock can, and is not killed while the lock is held.
//!
//! The scripts start their workers before they set a trap. A worker that is forked later has the
//! shell's handler for a moment, and loses a signal that arrives then.
#![cfg(target_os = "linux")]

use std::path::Path;

use retcd_testkit::fixture::etcdctl;
use retcd_testkit::wait::{equal, until_blocking};
use retcd_testkit::{
    Member, Process, Relay, RelayMode, TIMEOUT, binary, clean_command, server_binary,
};
use rustix::process::{Pid, Signal, getpgid, kill_process, kill_process_group};

/// Runs `script` under a lock, after the shell commands of `prelude` in etcdctl's own process.
fn lock(member: &Member, prelude: &str, script: &str) -> Process {
    let mut command = clean_command(Path::new("sh"));
    command.args(["-c", &format!("{prelude} exec \"$0\" \"$@\"")]).arg(binary("etcdctl"));
    command.args(["--endpoints", &member.endpoint(), "lock", "door", "--ttl=5"]);
    Process::spawn(command.args(["--", "sh", "-c", script]))
}

/// The ID in the next line `pid ID`.
fn next_id(process: &mut Process) -> Pid {
    let line = process.expect("pid ", TIMEOUT);
    Pid::from_raw(line.trim().trim_start_matches("pid ").parse().unwrap()).unwrap()
}

fn is_running(id: Pid) -> bool {
    std::fs::read_link(format!("/proc/{}/exe", id.as_raw_nonzero())).is_ok()
}

#[test]
fn sigterm_ends_all_workers_before_the_next_holder_starts() {
    let member = Member::start(&server_binary(), &[]);
    // An orphan in its own session, which needs longer than the TTL to finish.
    let script = r#"(setsid sh -c 'sleep 100 & trap "sleep 7; echo finished; exit" TERM; echo pid $$; wait' &); exec sleep 100"#;
    let mut first = lock(&member, "", script);
    let worker = next_id(&mut first);
    let mut second = lock(&member, "", &format!("test ! -e /proc/{}", worker.as_raw_nonzero()));
    first.terminate();
    assert!(second.wait(TIMEOUT).success());
    first.expect("finished", TIMEOUT);
    assert_eq!(first.wait(TIMEOUT).code(), Some(255));
    assert_eq!(first.stderr(), b"Error: signal: terminated\n");
}

#[test]
fn a_command_cleans_up_under_the_lock_after_sigterm() {
    let member = Member::start(&server_binary(), &[]);
    let get = format!("{} --endpoints {} get", binary("etcdctl").display(), member.endpoint());
    let script = format!("sleep 100 & trap '{get} $ETCD_LOCK_KEY; exit 3' TERM; echo pid $!; wait");
    let mut process = lock(&member, "", &script);
    let worker = next_id(&mut process);
    process.terminate();
    process.expect("door/", TIMEOUT);
    assert_eq!(process.wait(TIMEOUT).code(), Some(3));
    assert!(!is_running(worker));
    assert_eq!(etcdctl(&member.endpoint()).expect(&["get", "--prefix", "door/"]), "");
}

#[test]
fn a_sigterm_to_the_whole_group_is_not_repeated_during_the_cleanup() {
    let member = Member::start(&server_binary(), &[]);
    let script = "sleep 100 & trap 'sleep 2; exit $?' TERM; echo pid $PPID; wait";
    let mut command = clean_command(Path::new("setsid"));
    command.arg(binary("etcdctl")).args(["--endpoints", &member.endpoint(), "lock", "door"]);
    let mut process = Process::spawn(command.args(["--", "sh", "-c", script]));
    let supervisor = next_id(&mut process);
    until_blocking(TIMEOUT, || equal(&getpgid(Some(supervisor)), &Ok(supervisor)));
    kill_process_group(Pid::from_raw(process.id().cast_signed()).unwrap(), Signal::TERM).unwrap();
    assert_eq!(process.wait(TIMEOUT).code(), Some(0));
}

#[test]
fn a_lost_lease_ends_the_workers_but_no_inherited_process() {
    let member = Member::start(&server_binary(), &[]);
    let background = "sleep 100 >&- 2>&- & echo pid $!;";
    let mut process = lock(&member, background, &format!("{background} echo $ETCD_LOCK_KEY; wait"));
    let (inherited, worker) = (next_id(&mut process), next_id(&mut process));
    let key = process.expect("door/", TIMEOUT);
    let lease = key.trim().trim_start_matches("door/");
    etcdctl(&member.endpoint()).expect(&["lease", "revoke", lease]);
    assert_eq!(process.wait(TIMEOUT).code(), Some(1));
    assert_eq!([inherited, worker].map(is_running), [true, false]);
    kill_process(inherited, Signal::KILL).unwrap();
}

#[test]
fn a_server_that_the_command_has_started_outlives_the_lock() {
    let member = Member::start(&server_binary(), &[]);
    for launcher in ["setsid", "nohup"] {
        let mut process =
            lock(&member, "", &format!("{launcher} sleep 100 >/dev/null 2>&1 & echo pid $!"));
        let server = next_id(&mut process);
        assert!(process.wait(TIMEOUT).success());
        assert!(is_running(server));
        kill_process(server, Signal::KILL).unwrap();
    }
}

#[test]
fn a_job_ends_before_the_next_holder_starts_when_renewals_stop() {
    let member = Member::start(&server_binary(), &[]);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    for is_stopped in [false, true] {
        let relay = runtime.block_on(Relay::start(&member.endpoint()));
        let script = "trap 'echo notified' TERM; echo pid $$; while :; do sleep 0.1; done";
        let arguments = ["lock", "door", "--ttl=5", "--", "sh", "-c", script];
        let mut first = etcdctl(&relay.endpoint()).spawn(&arguments);
        let job = next_id(&mut first).as_raw_nonzero();
        if is_stopped {
            first.pause();
        } else {
            relay.set(RelayMode::Silence);
        }
        let mut second = lock(&member, "", &format!("test ! -e /proc/{job}/exe"));
        assert!(second.wait(TIMEOUT).success());
        first.expect("notified", TIMEOUT);
        first.resume();
        relay.set(RelayMode::Pass);
        assert_eq!(first.wait(TIMEOUT).code(), Some(1));
    }
}

#[test]
fn a_pause_of_the_supervisor_ends_no_job_and_sigterm_ends_a_stopped_one() {
    let member = Member::start(&server_binary(), &[]);
    let script = "echo pid $PPID; kill -STOP $PPID; sleep 6; kill -CONT $PPID; sleep 1; \
                  echo pid $$; kill -STOP $$";
    let mut process = lock(&member, "", script);
    let [_, command] = [(); 2].map(|()| next_id(&mut process).as_raw_nonzero());
    let stat = || std::fs::read_to_string(format!("/proc/{command}/stat")).unwrap();
    until_blocking(TIMEOUT, || equal(&stat().contains(") T "), &true));
    process.terminate();
    assert_eq!(process.wait(TIMEOUT).code(), Some(255));
}

#[test]
fn a_deleted_key_ends_the_holder_and_its_job() {
    let member = Member::start(&server_binary(), &[]);
    let tool = etcdctl(&member.endpoint());
    let mut with_job = lock(&member, "", "sleep 100 & echo pid $!; wait");
    let worker = next_id(&mut with_job);
    let mut plain = tool.spawn(&["lock", "gate"]);
    plain.expect("gate/", TIMEOUT);
    tool.expect(&["del", "--prefix", ""]);
    assert_eq!([&mut with_job, &mut plain].map(|it| it.wait(TIMEOUT).code()), [Some(1); 2]);
    assert!(!is_running(worker));
}

#[test]
fn the_job_dies_with_etcdctl_its_process_group_or_its_supervisor() {
    let member = Member::start(&server_binary(), &[]);
    let script = "trap '' TERM; (setsid sh -c 'echo pid $$; exec sleep 100' &) | head -n 1; \
                  echo pid $$; echo pid $PPID; exec sleep 100";
    for victim in ["etcdctl", "group", "supervisor"] {
        let mut command = clean_command(Path::new("setsid"));
        command.arg(binary("etcdctl")).args(["--endpoints", &member.endpoint(), "lock", victim]);
        let mut process = Process::spawn(command.args(["--", "sh", "-c", script]));
        let [orphan, command, supervisor] = [(); 3].map(|()| next_id(&mut process));
        let own = Pid::from_raw(process.id().cast_signed()).unwrap();
        match victim {
            "etcdctl" => kill_process(own, Signal::KILL).unwrap(),
            "group" => {
                // The supervisor leaves the group just after it has started the command.
                until_blocking(TIMEOUT, || equal(&getpgid(Some(supervisor)), &Ok(supervisor)));
                kill_process_group(own, Signal::KILL).unwrap();
            }
            _ => kill_process(supervisor, Signal::KILL).unwrap(),
        }
        let all = [orphan, command, supervisor, own];
        until_blocking(TIMEOUT, || equal(&all.map(is_running), &[false; 4]));
    }
}

#[test]
fn a_command_cleans_up_under_the_lock_after_a_hangup() {
    let member = Member::start(&server_binary(), &[]);
    let get = format!("{} --endpoints {} get", binary("etcdctl").display(), member.endpoint());
    let script =
        format!("sleep 100 & trap '{get} $ETCD_LOCK_KEY; exit 3' HUP; echo pid $PPID; wait");
    let mut command = clean_command(Path::new("env"));
    command.args(["--default-signal=HUP", "setsid"]).arg(binary("etcdctl"));
    command.args(["--endpoints", &member.endpoint(), "lock", "door"]);
    let mut process = Process::spawn(command.args(["--", "sh", "-c", &script]));
    let supervisor = next_id(&mut process);
    until_blocking(TIMEOUT, || equal(&getpgid(Some(supervisor)), &Ok(supervisor)));
    // As a terminal that is closed signals only the leader of its session.
    kill_process(Pid::from_raw(process.id().cast_signed()).unwrap(), Signal::HUP).unwrap();
    process.expect("door/", TIMEOUT);
    assert_eq!(process.wait(TIMEOUT).code(), Some(3));
}

#[test]
#[cfg(target_env = "gnu")]
fn a_job_runs_when_etcdctl_is_started_through_the_dynamic_loader() {
    let member = Member::start(&server_binary(), &[]);
    let maps = std::fs::read_to_string("/proc/self/maps").unwrap();
    let loader = maps.split_whitespace().find(|word| word.contains("/ld-")).unwrap();
    let mut command = clean_command(Path::new(loader));
    command.arg(binary("etcdctl")).args(["--endpoints", &member.endpoint(), "lock", "door"]);
    let mut process =
        Process::spawn(command.args(["--", "sh", "-c", "echo $ETCD_LOCK_KEY; exit 3"]));
    process.expect("door/", TIMEOUT);
    assert_eq!(process.wait(TIMEOUT).code(), Some(3));
}
