//! The store, leases and watches: golden scripts, and random histories against naive models.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod lease;
mod store;
mod watch;

/// All cases with `LONG_TESTS`, otherwise a fifth of them.
fn cases(long: u32) -> u32 {
    if std::env::var_os("LONG_TESTS").is_some() { long } else { long / 5 }
}

/// Runs each script in a folder of `tests/scripts` with a new runner.
fn run_scripts<R: goldenscript::Runner>(area: &str, count_min: usize, runner: impl Fn() -> R) {
    let folder = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scripts").join(area);
    let paths: Vec<_> = folder.read_dir().unwrap().map(|entry| entry.unwrap().path()).collect();
    assert!(paths.len() >= count_min, "only {} scripts about {area}", paths.len());
    for path in paths {
        goldenscript::run(&mut runner(), &path)
            .unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    }
}
