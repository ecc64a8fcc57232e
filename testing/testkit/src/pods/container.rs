//! A container under `runc`: a read-only root, an ordinary user without capabilities, and limits.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use super::{Pod, system_command};
use crate::wait::Deadline;
use crate::{Process, TIMEOUT};

const USER: u32 = 65532;
const THREADS_MAX: u32 = 128;
/// The root has these directories of the host, for libraries and a shell.
const SYSTEM_DIRS: [&str; 4] = ["/usr", "/bin", "/lib", "/lib64"];

/// Removed with its pod when dropped.
#[derive(Debug)]
pub(crate) struct Container {
    name: String,
    /// `None` if the program ended before its ID was seen.
    process_id: Option<u32>,
    pod: Pod,
}

impl Container {
    pub(super) fn start(pod: Pod, command: &Command, volumes: &[&Path]) -> Process {
        let name = format!("retcd-test-{}-{}", std::process::id(), pod.link);
        let mut container = Container { name, process_id: None, pod };
        let (bundle, id_file) = (container.pod.dir.path(), container.file("pid"));
        std::fs::create_dir(container.file("root")).expect("a directory can be made");
        let config = container.config(command, volumes).to_string();
        std::fs::write(container.file("config.json"), config).expect("a file can be written");
        // Files of other members may disappear meanwhile, and a volume may be read-only.
        let _ =
            Command::new("chown").args(["-R", &format!("{USER}:{USER}")]).args(volumes).output();

        // Both runc and the program end if the test is killed.
        let mut runc = system_command("setpriv");
        runc.args(["--pdeathsig=KILL", "runc", "--root"]).arg(container.file("state"));
        runc.args(["run", "--no-new-keyring", "--pid-file"]).arg(&id_file);
        let mut process = Process::spawn(runc.arg("--bundle").arg(bundle).arg(&container.name));
        let deadline = Deadline::after(TIMEOUT);
        // Until the program itself runs, process 1 would drop a signal.
        let program = Path::new(command.get_program());
        while container.process_id.is_none() && process.ended().is_none() {
            assert!(!deadline.has_passed(), "runc starts nothing:\n{}", process.last_lines(10));
            std::thread::sleep(deadline.pause());
            let id = std::fs::read_to_string(&id_file).ok().and_then(|text| text.parse().ok());
            container.process_id = id.filter(|id: &u32| {
                std::fs::read_link(format!("/proc/{id}/exe"))
                    .is_ok_and(|it| it.file_name() == program.file_name())
            });
        }
        process.set_container(container);
        process
    }

    pub(crate) fn process_id(&self) -> Option<u32> {
        self.process_id
    }

    /// Does nothing once runc has removed the container, when the ID may be another process's.
    pub(crate) fn signal(&self, signal: Signal) {
        let id = self.process_id.filter(|_| self.file("state").join(&self.name).exists());
        if let Some(pid) = id.and_then(|id| Pid::from_raw(i32::try_from(id).ok()?)) {
            let _ = kill_process(pid, signal);
        }
    }

    /// Limits reads and writes of the disk that holds `dir`, with either version of control groups.
    pub(crate) fn limit_disk(&self, dir: &Path, bytes_per_second: u64) -> std::io::Result<()> {
        let state = std::fs::read(self.file("state").join(&self.name).join("state.json"))?;
        let groups = &serde_json::from_slice::<Value>(&state)?["cgroup_paths"];
        let device = dir.metadata()?.dev();
        let device = format!("{}:{}", rustix::fs::major(device), rustix::fs::minor(device));
        let Some(group) = groups["blkio"].as_str() else {
            let limits = format!("{device} rbps={bytes_per_second} wbps={bytes_per_second}");
            return std::fs::write(format!("{}/io.max", groups[""].as_str().unwrap_or("")), limits);
        };
        ["read", "write"].iter().try_for_each(|direction| {
            let file = format!("{group}/blkio.throttle.{direction}_bps_device");
            std::fs::write(file, format!("{device} {bytes_per_second}"))
        })
    }

    fn file(&self, name: &str) -> PathBuf {
        self.pod.dir.path().join(name)
    }

    fn config(&self, command: &Command, volumes: &[&Path]) -> Value {
        let bind = |source: &Path, destination: &Path, mode| json!({"type": "bind", "source": source, "destination": destination, "options": ["rbind", mode]});
        let program = std::path::absolute(command.get_program()).expect("the program has a path");
        let system = SYSTEM_DIRS.iter().map(Path::new).filter(|dir| dir.exists());
        let mut mounts = vec![
            json!({"type": "proc", "source": "proc", "destination": "/proc"}),
            json!({"type": "tmpfs", "source": "tmpfs", "destination": "/dev"}),
            json!({"type": "cgroup", "source": "cgroup", "destination": "/sys/fs/cgroup", "options": ["ro"]}),
        ];
        mounts.extend(system.chain([&*program]).map(|path| bind(path, path, "ro")));
        let in_etc = |name| bind(&self.file(name), &Path::new("/etc").join(name), "ro");
        mounts.extend(["hosts", "resolv.conf"].map(in_etc));
        mounts.extend(volumes.iter().map(|path| bind(path, path, "rw")));

        let words = [program.as_os_str()].into_iter().chain(command.get_args());
        let mut args = vec!["setpriv".into(), "--pdeathsig=KILL".into()];
        args.extend(words.map(|word| word.to_string_lossy()));
        let variables = command
            .get_envs()
            .filter_map(|(name, value)| Some(format!("{}={}", name.to_str()?, value?.to_str()?)));
        let variables: Vec<_> = variables.chain(["PATH=/usr/bin:/bin".to_owned()]).collect();
        let mut namespaces =
            Vec::from(["pid", "mount", "ipc", "uts", "cgroup"].map(|it| json!({"type": it})));
        namespaces.push(json!({"type": "network", "path": self.pod.namespace()}));
        json!({
            "ociVersion": "1.0.2",
            "root": {"path": "root", "readonly": true},
            "mounts": mounts,
            "process": {
                "args": args, "env": variables, "cwd": "/", "user": {"uid": USER, "gid": USER},
                "capabilities": {}, "noNewPrivileges": true,
            },
            "linux": {
                "namespaces": namespaces,
                "cgroupsPath": self.name,
                "resources": {
                    "memory": {"limit": self.pod.memory_bytes},
                    "pids": {"limit": THREADS_MAX},
                    "cpu": {"quota": 200_000, "period": 100_000},
                },
            },
        })
    }
}

impl Drop for Container {
    fn drop(&mut self) {
        self.pod.disconnect();
        self.signal(Signal::KILL);
        let mut runc = system_command("runc");
        let _ = runc
            .arg("--root")
            .arg(self.file("state"))
            .args(["delete", "--force", &self.name])
            .output();
    }
}
