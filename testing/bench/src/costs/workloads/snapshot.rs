//! The rows for saving a snapshot, and for restoring it with the server's own `etcdutl`.

use std::io::Write as _;
use std::path::Path;
use std::process::Command;
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike as _;
use prost::Message as _;
use retcd_api::etcdserverpb::{SnapshotRequest, SnapshotResponse};

use crate::client::Method;
use crate::conditions::Conditions;
use crate::costs::cluster::Cluster;
use crate::costs::run::Run;
use crate::report::mib;
use crate::requests::check_count;

/// The cluster must have as many keys under `prefix` as the size of the run.
pub(super) async fn save_and_restore(run: &Run, cluster: &Cluster, prefix: &str) -> Result<()> {
    let mut file = tempfile::NamedTempFile::new_in(&run.dir)?;
    let save = async {
        let (mut client, mut written) = (cluster.connect().await?, Ok(()));
        let write = |message| {
            if written.is_ok() {
                written = file.write_all(&SnapshotResponse::decode(message)?.blob);
            }
            Ok(())
        };
        client.call_streaming(Method::Snapshot, &SnapshotRequest {}, write).await?;
        written.context("cannot write the snapshot")
    };
    run.record("snapshot-save", cluster.read_cpu(save).await?);
    run.record("snapshot-size", mib(file.as_file().metadata()?.len()));
    run.rows(&["restore", "restore-wall"], restore(run, file.path(), prefix)).await;
    Ok(())
}

async fn restore(run: &Run, snapshot: &Path, prefix: &str) -> Result<()> {
    let etcdutl = Path::new(&run.server.command[0]).with_file_name("etcdutl");
    let mut restored = run.prepare(1, Conditions::default())?;
    let mut command = Command::new(&etcdutl);
    command.args(["snapshot", "restore"]).arg(snapshot).args(restored.members.restore_flags(0));
    let (begun, before) = (Instant::now(), children_cpu_seconds()?);
    let output = command.output().with_context(|| format!("cannot start {}", etcdutl.display()))?;
    let (wall, used) = (begun.elapsed(), children_cpu_seconds()? - before);
    ensure!(output.status.success(), "etcdutl failed: {}", String::from_utf8_lossy(&output.stderr));

    let first_start = restored.members.start()?.first_answer;
    check_count("restored keys", restored.connect().await?.count(prefix).await?, run.size)?;
    run.log(&format!("the restored member started in {first_start:.1?}"));
    run.record("restore", used);
    run.record("restore-wall", wall.as_secs_f64());
    Ok(())
}

/// The CPU time of all child processes that have exited.
fn children_cpu_seconds() -> Result<f64> {
    let usage = getrusage(UsageWho::RUSAGE_CHILDREN)?;
    Ok((usage.user_time() + usage.system_time()).num_microseconds() as f64 / 1e6)
}
