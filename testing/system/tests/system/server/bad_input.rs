//! Starts with wrong flags or damaged files fail with a clear message, and leave the files as they are.

use std::fs;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;

use retcd_testkit::{Member, Process, Server, TIMEOUT, Tool, binary, server_binary};

fn start(args: &[&str]) -> (i32, String) {
    failure_of(Command::new(server_binary()).args(args))
}

/// Starts a server that is expected to fail. Returns its exit code and output.
fn failure_of(command: &mut Command) -> (i32, String) {
    let mut process = Process::spawn(command);
    let status = process.wait(TIMEOUT);
    let output = [process.stdout(), process.stderr()].concat();
    (
        status.code().expect("no signal ended the server"),
        String::from_utf8_lossy(&output).into_owned(),
    )
}

fn start_on(data_dir: &Path) -> (i32, String) {
    let server = Server::new("default").with_data_dir(data_dir);
    failure_of(&mut server.single_member(&server_binary()))
}

/// The files of the write-ahead log, oldest first.
fn segments(data_dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(data_dir.join("member/wal")).expect("the member has a log");
    let mut files: Vec<_> = entries.map(|entry| entry.expect("a directory entry").path()).collect();
    files.retain(|path| path.extension().is_some_and(|extension| extension == "wal"));
    files.sort();
    files
}

/// Where the next record of a segment would start. Each begins with eight bytes: the length of its data, and in the
/// last of them the number of bytes of padding that follow it.
fn end_of_records(segment: &[u8]) -> usize {
    let mut end = 0;
    loop {
        let header = segment[end..end + 8].try_into().expect("eight bytes");
        match u64::from_le_bytes(header) & 0x00ff_ffff_ffff_ffff {
            0 => return end,
            data => end += 8 + usize::try_from(data).expect("a length").next_multiple_of(8),
        }
    }
}

#[test]
fn an_unknown_flag_is_a_usage_error() {
    let (code, output) = start(&["--no-such-flag"]);
    assert_eq!(code, 2, "{output}");
    assert!(output.contains("flag provided but not defined: -no-such-flag"), "{output}");
}

#[test]
fn a_wrong_value_names_the_flag() {
    let (code, output) = start(&["--snapshot-count", "many"]);
    assert_eq!(code, 2, "{output}");
    assert!(output.contains("snapshot-count") && output.contains("many"), "{output}");
}

#[test]
fn a_missing_jwt_key_file_is_named() {
    let (code, output) = start(&["--auth-token=jwt,pub-key=a,priv-key=b,sign-method=RS256"]);
    assert_ne!(code, 0, "{output}");
    assert!(output.contains("b: No such file or directory"), "{output}");
}

#[test]
fn a_port_in_use_is_named() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let port = listener.local_addr().expect("an address").port();
    let mut server = Server::new("default");
    server.flags.client_url = format!("http://127.0.0.1:{port}");
    let (code, output) = failure_of(&mut server.single_member(&server_binary()));
    assert_ne!(code, 0, "{output}");
    assert!(
        output.contains(&format!("127.0.0.1:{port}")) && output.contains("Address already in use"),
        "{output}"
    );
    assert!(!server.flags.data_dir.join("member").exists(), "nothing was written");
}

#[test]
fn a_data_dir_in_use_is_waited_for_without_harm_to_its_member() {
    let mut member = Member::start(&server_binary(), &[]);
    let server = Server::new("default").with_data_dir(&member.data_dir());
    let mut successor = Process::spawn(&mut server.single_member(&server_binary()));
    successor.expect("locked by another process", TIMEOUT);
    let etcdctl = Tool::new(&binary("etcdctl"), &member.endpoint());
    assert_eq!(etcdctl.expect(&["put", "still", "here"]), "OK\n");
    member.process().terminate();
    successor.expect("ready to serve client requests", TIMEOUT);
    let etcdctl = Tool::new(&binary("etcdctl"), &server.client.url());
    assert_eq!(etcdctl.expect(&["get", "still"]), "still\nhere\n");
}

#[test]
fn a_data_dir_that_is_a_file_is_refused() {
    let file = tempfile::NamedTempFile::new().expect("a temporary file");
    let (code, output) = start_on(file.path());
    assert_ne!(code, 0, "{output}");
    assert!(output.contains(&file.path().display().to_string()), "{output}");
}

#[test]
fn a_damaged_bbolt_database_is_not_changed() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let snap = dir.path().join("member/snap");
    fs::create_dir_all(&snap).expect("a directory");
    let mut page = vec![0; 8192];
    page[16..20].copy_from_slice(&0xED0C_DAED_u32.to_le_bytes());
    fs::write(snap.join("db"), &page).expect("a file");
    let (code, output) = start_on(dir.path());
    assert_ne!(code, 0, "{output}");
    assert!(output.contains("bbolt"), "{output}");
    assert_eq!(fs::read(snap.join("db")).expect("the file is there"), page);
}

#[test]
fn a_damaged_log_is_refused_with_file_and_offset_and_not_changed() {
    let mut member = Member::start(&server_binary(), &[]);
    let etcdctl = Tool::new(&binary("etcdctl"), &member.endpoint());
    for number in 0..20 {
        etcdctl.expect(&["put", "key", &number.to_string()]);
    }
    member.process().kill();
    member.process().wait(TIMEOUT);

    let segment = segments(&member.data_dir()).remove(0);
    let mut bytes = fs::read(&segment).expect("the log can be read");
    // Damage an entry that others follow. Bytes between the records are padding and would not matter.
    let damaged =
        bytes.windows(4).position(|bytes| bytes == b"key\x12").expect("the log has a put");
    bytes[damaged] ^= 1;
    fs::write(&segment, &bytes).expect("the log can be written");
    let (code, output) = start_on(&member.data_dir());
    assert_ne!(code, 0, "{output}");
    assert!(
        output.contains(&segment.display().to_string()) && output.contains("offset"),
        "{output}"
    );
    assert_eq!(fs::read(&segment).expect("the log is there"), bytes, "nothing was changed");

    bytes[damaged] ^= 1;
    fs::write(&segment, &bytes).expect("the log can be written");
    member.crash_and_restart();
    let etcdctl = Tool::new(&binary("etcdctl"), &member.endpoint());
    assert_eq!(etcdctl.expect(&["get", "key", "--print-value-only"]), "19\n");
}

#[test]
fn an_incomplete_record_at_the_end_of_the_log_is_cut_off_and_saved() {
    let mut member = Member::start(&server_binary(), &[]);
    let etcdctl = Tool::new(&binary("etcdctl"), &member.endpoint());
    etcdctl.expect(&["put", "key", "acknowledged"]);
    member.process().kill();
    member.process().wait(TIMEOUT);

    // A crash during the next write leaves the start of a record, and zeros in its later sectors.
    let segment = segments(&member.data_dir()).remove(0);
    let mut bytes = fs::read(&segment).expect("the log can be read");
    let end = end_of_records(&bytes);
    let record_bytes = 2000_u64;
    bytes[end..end + 8].copy_from_slice(&record_bytes.to_le_bytes());
    // Type 2 (an entry), checksum 1, 1993 bytes of data.
    bytes[end + 8..end + 15].copy_from_slice(&[0x08, 0x02, 0x10, 0x01, 0x1a, 0xc9, 0x0f]);
    fs::write(&segment, &bytes).expect("the log can be written");
    member.crash_and_restart();
    let etcdctl = Tool::new(&binary("etcdctl"), &member.endpoint());
    assert_eq!(etcdctl.expect(&["get", "key", "--print-value-only"]), "acknowledged\n");
    let broken = segment.with_extension("wal.broken");
    assert!(broken.exists(), "a copy of the damaged log is kept in {}", broken.display());
}
