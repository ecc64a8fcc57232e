//! The directories with the programs that stories run.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context;

use crate::story::Program;

/// The variable that names the directory of a program. `interop/programs.sh` prints those of etcd.
pub(crate) fn variable(program: Program) -> &'static str {
    match program {
        Program::Current => "ETCD_PROGRAMS",
        Program::LastRelease => "LAST_RELEASE",
        Program::Etcd34 => "ETCD_34",
        Program::Etcd35 => "ETCD_OLDER",
        Program::LateEtcd35 => "ETCD_LATE_35",
        Program::Etcd36 => "ETCD_PREVIOUS",
        Program::Etcd37 => "ETCD_REAL",
    }
}

/// The directory of a program, if its variable is set. The programs under test are beside this one by default.
pub(crate) fn directory(program: Program) -> Option<PathBuf> {
    let named = std::env::var_os(variable(program)).filter(|dir| !dir.is_empty());
    if program == Program::Etcd34 {
        // This variable names the server itself.
        return Path::new(&named?).parent().map(Path::to_owned);
    }
    let beside = || std::env::current_exe().ok()?.parent().map(Path::to_owned);
    named.map(PathBuf::from).or_else(|| beside().filter(|_| program == Program::Current))
}

/// Checks that each directory that is named has the right programs.
pub(crate) fn check() -> anyhow::Result<()> {
    for &program in Program::ALL {
        let Some(dir) = directory(program) else { continue };
        check_directory(program, &dir).with_context(|| {
            format!("{} ({}) does not have {program}", dir.display(), variable(program))
        })?;
    }
    Ok(())
}

fn check_directory(program: Program, dir: &Path) -> anyhow::Result<()> {
    let run = |name: &str, argument: &str| {
        let output = Command::new(dir.join(name)).arg(argument).output();
        output.with_context(|| format!("cannot run {name}"))
    };
    let version = String::from_utf8_lossy(&run("etcd", "--version")?.stdout).into_owned();
    let is_right = match program.minor() {
        Some(minor) => {
            version.contains(&format!("Version: {minor}.")) && !version.contains("retcd")
        }
        None => version.contains("retcd"),
    };
    anyhow::ensure!(is_right, "`etcd --version` prints {version:?}");
    ["etcdctl", program_with_restore(program)]
        .into_iter()
        .try_for_each(|name| run(name, "version").map(drop))
}

/// etcd 3.4 has no `etcdutl`.
pub(crate) fn program_with_restore(program: Program) -> &'static str {
    if program == Program::Etcd34 { "etcdctl" } else { "etcdutl" }
}
