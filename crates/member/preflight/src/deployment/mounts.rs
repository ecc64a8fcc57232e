//! [`Mounts`]: translates the paths of a pod's container to those of its host.

use std::path::{Component, Path, PathBuf};

use retcd_config::Config;
use retcd_config::logging::Output;
use retcd_tokens::AuthToken;

#[derive(Debug)]
pub struct Mounts {
    pub(super) working_dir: PathBuf,
    pub(super) volumes: Vec<Mount>,
}

#[derive(Debug)]
pub(super) struct Mount {
    pub(super) path: PathBuf,
    /// `None` for other volumes than `hostPath`.
    pub(super) host_path: Option<PathBuf>,
    pub(super) is_read_only: bool,
}

impl Mounts {
    /// Replaces the paths that the check opens.
    ///
    /// # Errors
    /// A file is not on the host, or the member would write to a read-only mount.
    pub(crate) fn translate(&self, config: &mut Config) -> Result<(), String> {
        // The default WAL directory may be a volume of its own.
        let wal_dir = self.writable_path(&config.member_dir().join("wal"));
        for dir in [&mut config.data_dir].into_iter().chain(&mut config.wal_dir) {
            *dir = self.writable_path(dir)?;
        }
        if config.wal_dir.is_none() {
            config.wal_dir = Some(wal_dir?).filter(|dir| *dir != config.member_dir().join("wal"));
        }
        let access_log = config.access_log.iter_mut().map(|log| &mut log.output);
        for output in config.log.outputs.iter_mut().chain(access_log) {
            let (Output::File(path) | Output::Rotated(path, _)) = output else { continue };
            if self.find(path).is_ok() {
                *path = self.writable_path(path)?;
            } else {
                // A log may stay inside the container, where it cannot be checked.
                *output = Output::Stderr;
            }
        }
        let mut key_file = PathBuf::from(&config.encryption.key_file);
        let mut files = vec![&mut key_file];
        for tls in [&mut config.client_security.tls, &mut config.peer_security.tls] {
            files.extend([&mut tls.cert_file, &mut tls.key_file, &mut tls.trusted_ca_file]);
            files.extend([&mut tls.client_cert_file, &mut tls.client_key_file, &mut tls.crl_file]);
        }
        if let AuthToken::Signed(options) = &mut config.auth_token {
            files.extend(options.public_key.iter_mut().chain(&mut options.private_key));
        }
        files.extend(config.auth_file.iter_mut().chain(&mut config.exclusive_dir));
        files.extend(config.backup.as_mut().and_then(|backup| backup.key_file.as_mut()));
        for file in files.into_iter().filter(|file| !file.as_os_str().is_empty()) {
            *file = self.host_path(file)?;
        }
        config.encryption.key_file = key_file.display().to_string();
        Ok(())
    }

    pub(crate) fn host_path(&self, path: &Path) -> Result<PathBuf, String> {
        Ok(self.find(path)?.1)
    }

    fn writable_path(&self, path: &Path) -> Result<PathBuf, String> {
        let (mount, host_path) = self.find(path)?;
        if mount.is_read_only {
            return Err(format!("the pod mounts {} read-only", path.display()));
        }
        Ok(host_path)
    }

    /// The innermost mount around `path`, and the path on the host.
    fn find(&self, path: &Path) -> Result<(&Mount, PathBuf), String> {
        let mut absolute = PathBuf::from("/");
        for component in self.working_dir.join(path).components() {
            if component == Component::ParentDir {
                absolute.pop();
            } else {
                absolute.push(component);
            }
        }
        let around =
            self.volumes.iter().filter_map(|it| Some((it, absolute.strip_prefix(&it.path).ok()?)));
        let innermost = around.min_by_key(|(_, rest)| rest.components().count());
        let found = innermost.and_then(|(mount, rest)| {
            Some((mount, mount.host_path.as_ref()?.iter().chain(rest).collect()))
        });
        found.ok_or_else(|| {
            format!(
                "{} is not on a hostPath volume of the pod: mount it, or use --pid",
                absolute.display()
            )
        })
    }
}
