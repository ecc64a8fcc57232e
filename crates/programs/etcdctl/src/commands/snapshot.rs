//! `snapshot`: saves the database of a member to a file.

mod confirmation;
pub(super) mod moved;

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Instant;

use retcd_client::Client;

use crate::failure::{caused_by, last_attempt};
use crate::log;
use crate::print::{size, write_out};
use crate::session::Session;
use retcd_command_line::progress::{Progress, Unit};
use retcd_command_line::termination::{Cleanup, clean_up_on_signal};
use retcd_command_line::{Action, Command, Flag, Invocation};
use retcd_command_line::{Exit, Failure};
use retcd_go_format::{duration, os_error};

/// The last bytes of a snapshot are a SHA-256, which makes its size no multiple of a disk's sector.
const CHECKSUM_BYTES: u64 = 32;
const SECTOR_BYTES: u64 = 512;
/// Backups hold everything, so only their owner reads them.
const MODE: u32 = 0o600;

pub(super) const COMMAND: Command = Command {
    operands: "<subcommand>",
    short: "Manages etcd node snapshots",
    subcommands: &[SAVE, moved::RESTORE, moved::STATUS],
    ..Command::new("snapshot", "cluster", Action::Group)
};

const SAVE: Command = Command {
    operands: "<filename>",
    short: "Stores an etcd node backend snapshot to a given file",
    long: "Stores an etcd node backend snapshot to a given file.\n\n\
           --endpoints must name exactly one member. The file ends with a checksum; `etcdutl snapshot status` verifies \
           it, and `etcdutl snapshot restore` creates a data directory from it.\n\n\
           The command confirms that the member has all acknowledged writes. If that is impossible while another member has a \
           leader, it fails. If no quorum is found, it saves the member's data with a warning. An explicit --consistency=l \
           fails then too; --consistency=s skips the check.\n\n\
           The file may be a pipe or /dev/stdout, for a program that compresses or encrypts it. Check the exit codes of \
           both: a pipe that breaks early leaves a partial snapshot.",
    flags: &[Flag::text("consistency", "", "l fails without a quorum too, and s skips the check")
        .one_of(&["l", "s"])],
    takes_files: true,
    ..Command::new("save", "", Action::Run(save))
};

fn save(invocation: &Invocation) -> Result<(), Failure> {
    use std::os::unix::ffi::OsStrExt;
    let [file] = invocation.args.as_slice() else {
        return Err(Failure::bad_args("snapshot save expects one argument <filename>"));
    };
    let path = Path::new(std::ffi::OsStr::from_bytes(file));
    let consistency = invocation.flags.text("consistency");
    let is_serializable = !consistency.is_empty() && super::is_serializable(consistency)?;
    let session = Session::open(invocation)?;
    let [endpoint] = session.endpoints() else {
        let given = session.endpoints().join(" ");
        return Err(interrupted(format!(
            "snapshot must be requested to one selected node, not multiple [{given}]"
        )));
    };
    let start = Instant::now();
    let output = Output::open(path)?;
    let client = session.client_without_default_timeout();
    let is_unconfirmed = !is_serializable
        && !session.block_on(confirmation::is_current(session.connector(), &client))?;
    if is_unconfirmed && !consistency.is_empty() {
        return Err(interrupted(format!(
            "no quorum confirms that {endpoint} is current; --consistency=s saves its data anyway"
        )));
    }
    let received = session.block_on(output.receive(&client, endpoint))?;
    let took = duration::format(start.elapsed());
    let bytes = i64::try_from(received.bytes).unwrap_or(i64::MAX);
    log::info(
        "fetched snapshot",
        &[
            ("endpoint", endpoint),
            ("size", &size(bytes)),
            ("took", &took),
            ("etcd-version", &received.version),
        ],
    );
    output.finish(path)?;
    log::info("saved", &[("path", &path.display().to_string())]);
    if is_unconfirmed {
        let warning = "no quorum has confirmed this snapshot, so it may lack acknowledged writes";
        log::warn(warning, &[("endpoint", endpoint)]);
    }
    let mut report = [b"Snapshot saved at ", file.as_slice(), b"\n"].concat();
    if !received.version.is_empty() {
        report.extend_from_slice(format!("Server version {}\n", received.version).as_bytes());
    }
    if output.is_stdout {
        // The snapshot is there.
        let _ = io::stderr().write_all(&report);
        return Ok(());
    }
    write_out(&report)
}

fn interrupted(message: impl Into<String>) -> Failure {
    Failure::new(Exit::Interrupted, message)
}

fn refused(error: &retcd_client::Error) -> Failure {
    last_attempt(error).into_iter().for_each(log::retry);
    caused_by(interrupted(error.message()), error)
}

/// Where the snapshot goes.
struct Output {
    file: File,
    /// The name of a file while it is incomplete, with `.part` at its end. Removed when dropped. None for what is no file,
    /// such as the pipe of a program that encrypts: it gets the snapshot directly, and stays what it is.
    part: Option<PathBuf>,
    is_stdout: bool,
    _on_signal: Option<Cleanup>,
}

struct Received {
    bytes: u64,
    /// The storage version of the server; empty for servers before 3.6.
    version: String,
}

impl Output {
    fn open(path: &Path) -> Result<Self, Failure> {
        if is_stream(path) {
            let is_stdout = is_stdout(path);
            let file = if is_stdout {
                io::stdout().as_fd().try_clone_to_owned().map(File::from)
            } else {
                OpenOptions::new().write(true).open(path)
            };
            let file = file.map_err(|error| not_opened(path, &error))?;
            return Ok(Output { file, part: None, is_stdout, _on_signal: None });
        }
        let mut name = path.as_os_str().to_owned();
        name.push(".part");
        let path = PathBuf::from(name);
        let part = path.clone();
        let on_signal = clean_up_on_signal(move || drop(std::fs::remove_file(&part)));
        let on_signal = on_signal.map_err(|error| interrupted(format!("signal: {error}")))?;
        let opened =
            OpenOptions::new().write(true).create(true).truncate(true).mode(MODE).open(&path);
        let file = opened.map_err(|error| not_opened(&path, &error))?;
        log::info("created temporary db file", &[("path", &path.display().to_string())]);
        Ok(Output { file, part: Some(path), is_stdout: false, _on_signal: Some(on_signal) })
    }

    /// Writes all of the snapshot.
    async fn receive(&self, client: &Client, endpoint: &str) -> Result<Received, Failure> {
        let broken = |error: String| interrupted(format!("could not write snapshot: {error}"));
        let progress = Progress::elapsed("snapshot");
        let mut snapshot = client.snapshot().await.map_err(|error| refused(&error))?;
        drop(progress);
        log::info("fetching snapshot", &[("endpoint", endpoint)]);
        let mut received = Received { bytes: 0, version: String::new() };
        let mut is_first = true;
        // A member may read its whole database before it sends the first piece.
        let mut progress = Progress::new("snapshot", Unit::Bytes, 0);
        loop {
            let piece = match snapshot.next().await {
                Ok(Some(piece)) => piece,
                Ok(None) => break,
                // A stream that was refused looks like one that breaks before its first piece.
                Err(error) if is_first => return Err(refused(&error)),
                Err(error) => return Err(broken(error.message().into_owned())),
            };
            if std::mem::take(&mut is_first) {
                self.check_space(piece.blob.len() as u64 + piece.remaining_bytes)
                    .map_err(broken)?;
            }
            (&self.file).write_all(&piece.blob).map_err(|error| broken(error.to_string()))?;
            received.bytes += piece.blob.len() as u64;
            let total = received.bytes + piece.remaining_bytes;
            progress.update(|count| (count.done, count.total) = (received.bytes, total));
            if received.version.is_empty() {
                received.version = piece.version;
            }
        }
        if received.bytes % SECTOR_BYTES != CHECKSUM_BYTES {
            let bytes = received.bytes;
            return Err(interrupted(format!("sha256 checksum not found [bytes: {bytes}]")));
        }
        Ok(received)
    }

    /// Refuses a snapshot before it fills the disk, which may be the member's own.
    fn check_space(&self, needed: u64) -> Result<(), String> {
        let disk = rustix::fs::fstatvfs(&self.file)
            .ok()
            .filter(|disk| self.part.is_some() && disk.f_blocks > 0);
        match disk.map(|disk| disk.f_bfree.saturating_mul(disk.f_frsize)) {
            Some(free) if free < needed => Err(format!(
                "no space left on device: the snapshot has {needed} bytes, and {free} are free"
            )),
            _ => Ok(()),
        }
    }

    /// Makes a file durable and gives it its name.
    fn finish(&self, to: &Path) -> Result<(), Failure> {
        let Some(part) = &self.part else { return Ok(()) };
        self.file
            .sync_all()
            .map_err(|error| interrupted(format!("could not fsync snapshot: {error}")))?;
        std::fs::rename(part, to).map_err(|error| {
            let (from, to) = (part.display(), to.display());
            interrupted(format!("could not rename {from} to {to} ({})", os_error(&error)))
        })
    }
}

impl Drop for Output {
    fn drop(&mut self) {
        if let Some(part) = &self.part {
            // After the renaming there is nothing to remove.
            let _ = std::fs::remove_file(part);
        }
    }
}

fn not_opened(path: &Path, error: &io::Error) -> Failure {
    let path = path.display();
    interrupted(format!("could not open {path} (open {path}: {})", os_error(error)))
}

/// Whether a path leads to a pipe, a device or something that is open already, as `/dev/fd/5` does.
fn is_stream(path: &Path) -> bool {
    let is_special = path.metadata().is_ok_and(|found| !found.is_file() && !found.is_dir());
    let folder = path.parent().and_then(|folder| folder.canonicalize().ok());
    is_special
        || folder.is_some_and(|folder| folder == Path::new("/dev") || folder.starts_with("/proc"))
}

fn is_stdout(path: &Path) -> bool {
    let stdout = io::stdout().as_fd().try_clone_to_owned().and_then(|fd| File::from(fd).metadata());
    let (Ok(stdout), Ok(found)) = (stdout, path.metadata()) else { return false };
    (stdout.dev(), stdout.ino()) == (found.dev(), found.ino())
}
