//! `defrag`: gives the free pages of a member's database back to the file system.

use std::path::Path;

use retcd_command_line::progress::{Progress, Unit};
use retcd_command_line::{Action, Command, Failure, Flag, Invocation};
use retcd_conversion::rewrite;
use retcd_storage::backend::{LmdbBackend, Options};
use retcd_storage::data_dir::{Layout, is_bbolt};

use crate::file::{lock_dir, lock_to_write, require_exists};
use crate::{keys, log, progress};

pub(super) const COMMAND: Command = Command {
    short: "Defragments the storage of a stopped member",
    flags: &[Flag::text("data-dir", "", "data directory, which must not be in use").required()],
    ..Command::new("defrag", "", Action::Run(run))
};

fn run(invocation: &Invocation) -> Result<(), Failure> {
    let dir = invocation.flags.text("data-dir");
    defragment(Path::new(dir), invocation).map_err(|failure| {
        failure.in_words(|text| format!("Failed to defragment etcd data[{dir}] ({text})"))
    })
}

fn defragment(dir: &Path, invocation: &Invocation) -> Result<(), Failure> {
    let layout = Layout::new(dir, None);
    let path = layout.backend_path();
    require_exists(&path)?;
    let _lock = lock_dir(&layout, invocation)?;
    let size = path.metadata().map_or(0, |file| file.len());
    let written = Progress::new("defragmentation", Unit::Bytes, size).with_upper_bound();
    let progress = progress::of_directory(written, &layout.snap_dir());
    let (before, after) = if is_bbolt(&path).map_err(|error| Failure::error(&error))? {
        let _lock = lock_to_write(&path, invocation)?;
        let done = rewrite(&path, None).map_err(|error| Failure::error(&error))?;
        (done.before_bytes, done.after_bytes)
    } else {
        let backend = LmdbBackend::open(&path, Options::with_keys(&keys::read(invocation)?));
        let done = backend.and_then(|backend| backend.defragment());
        let done = done.map_err(|error| Failure::error(&error))?;
        (done.before_bytes, done.after_bytes)
    };
    drop(progress);
    let (before, after) = (before.to_string(), after.to_string());
    log::info(
        "finished defragmenting directory",
        &[
            ("path", &path.display().to_string()),
            ("current-db-size-bytes-before", &before),
            ("current-db-size-bytes", &after),
        ],
    );
    Ok(())
}
