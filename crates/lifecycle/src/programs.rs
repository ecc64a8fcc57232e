//! The directories with the programs that stories run.

use std::path::{Path, PathBuf};

use crate::story::Program;

/// The variable that names the directory of a program. `interop/programs.sh` prints those of etcd.
pub(crate) fn variable(program: Program) -> &'static str {
    match program {
        Program::Current => "ETCD_PROGRAMS",
        Program::LastRelease => "LAST_RELEASE",
        Program::Etcd35 => "ETCD_OLDER",
        Program::Etcd36 => "ETCD_PREVIOUS",
        Program::Etcd37 => "ETCD_REAL",
    }
}

/// The directory of a program, if its variable is set. The programs under test are beside this one by default.
pub(crate) fn directory(program: Program) -> Option<PathBuf> {
    let named = std::env::var_os(variable(program)).filter(|dir| !dir.is_empty());
    let beside = || std::env::current_exe().ok()?.parent().map(Path::to_owned);
    named.map(PathBuf::from).or_else(|| beside().filter(|_| program == Program::Current))
}

/// Checks that each directory that is named has its programs.
pub(crate) fn check() -> anyhow::Result<()> {
    for &program in Program::ALL {
        let Some(dir) = directory(program) else { continue };
        let names: &[&str] =
            if program == Program::Current { &["etcd", "etcdctl", "etcdutl"] } else { &["etcd"] };
        if let Some(name) = names.iter().find(|name| !dir.join(name).is_file()) {
            let variable = variable(program);
            anyhow::bail!("{} has no {name}: build it, or set {variable}", dir.display());
        }
    }
    Ok(())
}
