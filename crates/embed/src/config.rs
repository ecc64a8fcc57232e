//! [`Config`]: settings as types. They become flags, which the program's own code checks.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};

use retcd_config::flags::{Known, Meaning};
use retcd_config::{Command, Sources, Value, ValueType};

use crate::{AutoCompaction, Error};

/// Flags about the whole process, which is not ours.
pub(crate) const OF_THE_PROCESS: &[&str] = &[
    "config-file",
    "enable-log-rotation",
    "log-format",
    "log-level",
    "log-outputs",
    "logger",
    "memory-mlock",
    "version",
];

/// The settings of a member.
///
/// Each flag of the program `etcd` is a method of the same name, with the same default and the same checks. A wrong value is an
/// error of [`Member::start`](crate::Member::start). `ETCD_*` variables are not read.
///
/// Without URLs a member has no ports: only [`Member::client`](crate::Member::client) reaches it.
///
/// ```
/// use std::time::Duration;
/// use retcd::{AutoCompaction, Config};
///
/// let config = Config::at("data")
///     .on_free_port()
///     .quota_backend_bytes(8 << 30)
///     .auto_compaction(AutoCompaction::Periodic(Duration::from_secs(3600)));
/// ```
#[derive(Clone)]
#[must_use = "a configuration does nothing until a member is started with it"]
pub struct Config {
    /// `None`: in memory.
    pub(crate) dir: Option<PathBuf>,
    pub(crate) has_free_port: bool,
    /// By their names, without dashes.
    flags: BTreeMap<String, String>,
    /// The first value that no flag can have.
    mistake: Option<String>,
}

impl Config {
    /// A member for tests, whose data ends with it.
    ///
    /// Its files are in a temporary directory, in RAM where the system has room for that, and its log is not synced. It has one thread
    /// for clients, and hashes passwords at the lowest cost.
    pub fn in_memory() -> Self {
        Self::new(None).experimental_client_threads(1).bcrypt_cost(4)
    }

    /// A member that keeps its data in this directory, as durably as the program `etcd`. Each of the two opens the data of the other.
    pub fn at(data_dir: impl AsRef<Path>) -> Self {
        Self::new(Some(data_dir.as_ref().to_owned()))
    }

    fn new(dir: Option<PathBuf>) -> Self {
        Config { dir, has_free_port: false, flags: BTreeMap::new(), mistake: None }
    }

    /// Serves clients on a free port of 127.0.0.1, too: for other client libraries and other processes.
    /// [`Member::endpoints`](crate::Member::endpoints) names it. With a certificate it is an `https` port.
    pub fn on_free_port(self) -> Self {
        Config { has_free_port: true, ..self }
    }

    /// `--initial-cluster`: the first members, each as its name and a peer URL. A name may come more than once.
    pub fn initial_cluster(
        self,
        members: impl IntoIterator<Item = (impl AsRef<str>, impl AsRef<str>)>,
    ) -> Self {
        let members = members.into_iter();
        self.list(
            "initial-cluster",
            members.map(|(name, url)| [name.as_ref(), url.as_ref()].join("=")),
        )
    }

    /// `--auto-compaction-mode` and `--auto-compaction-retention`: when old revisions are dropped.
    pub fn auto_compaction(self, compaction: AutoCompaction) -> Self {
        let (mode, retention) = match compaction {
            AutoCompaction::Off => ("periodic", "0".to_owned()),
            AutoCompaction::Periodic(age) => ("periodic", format!("{}ns", age.as_nanos())),
            AutoCompaction::Revisions(count) => ("revision", count.to_string()),
        };
        self.set("auto-compaction-mode", mode).set("auto-compaction-retention", retention)
    }

    /// `--feature-gates`: switches one gate, such as `LeaseCheckpoint`.
    pub fn feature_gate(self, name: &str, is_enabled: bool) -> Self {
        let before =
            self.value("feature-gates").map_or_else(String::new, |gates| format!("{gates},"));
        self.set("feature-gates", format!("{before}{name}={is_enabled}"))
    }

    /// Sets a flag by its name, with a value as on the command line: for settings that come from your own users.
    ///
    /// ```
    /// let config = retcd::Config::in_memory().flag("max-txn-ops", "1024");
    /// ```
    pub fn flag(self, name: &str, value: impl Into<String>) -> Self {
        let name = match Known::find(name.trim_start_matches('-')) {
            Some(Known::Old(_, Meaning::Renamed(name))) => name,
            Some(known) => known.name(),
            None => return self.refuse(format!("there is no flag {name:?}")),
        };
        if OF_THE_PROCESS.contains(&name) {
            self.refuse(format!(
                "--{name} affects the whole process, which only the etcd binary may change"
            ))
        } else if name == "data-dir" {
            self.refuse("the data directory is the argument of Config::at".to_owned())
        } else {
            self.set(name, value.into())
        }
    }

    pub(crate) fn set(mut self, flag: &str, value: impl fmt::Display) -> Self {
        self.flags.insert(flag.to_owned(), value.to_string());
        self
    }

    pub(crate) fn path(self, flag: &str, path: &Path) -> Self {
        match path.to_str() {
            Some(text) => self.set(flag, text),
            None => self.refuse(format!("--{flag}: the path {} is not UTF-8", path.display())),
        }
    }

    pub(crate) fn list(self, flag: &str, items: impl IntoIterator<Item = impl AsRef<str>>) -> Self {
        let items: Vec<String> = items.into_iter().map(|item| item.as_ref().to_owned()).collect();
        match items.iter().find(|item| item.contains(',')) {
            Some(item) => {
                self.refuse(format!("--{flag}: {item:?} has a comma; give each item by itself"))
            }
            None => self.set(flag, items.join(",")),
        }
    }

    fn refuse(mut self, mistake: String) -> Self {
        self.mistake.get_or_insert(mistake);
        self
    }

    /// The first of these flags that is set.
    pub(crate) fn given<'a>(&self, flags: &[&'a str]) -> Option<&'a str> {
        flags.iter().copied().find(|flag| self.flags.contains_key(*flag))
    }

    pub(crate) fn value(&self, flag: &str) -> Option<&str> {
        self.flags.get(flag).map(String::as_str)
    }

    /// Whether a flag is true, or has a text.
    pub(crate) fn is_on(&self, flag: &str) -> bool {
        self.value(flag).is_some_and(|value| {
            !value.is_empty() && ValueType::Bool.parse(value) != Ok(Value::Bool(false))
        })
    }

    /// Reads and checks the flags as the program does.
    pub(crate) fn load(self) -> Result<retcd_config::Config, Error> {
        if let Some(mistake) = self.mistake {
            return Err(Error::Config(mistake));
        }
        let sources = Sources {
            arguments: self.flags.iter().map(|(name, value)| format!("--{name}={value}")).collect(),
            variables: BTreeMap::new(),
            ..Sources::of_process()
        };
        match retcd_config::load(&sources).map_err(Error::config)? {
            Command::Run(config) => Ok(*config),
            Command::Print(_) => unreachable!("no flag for help or version can be set"),
        }
    }
}

/// Without passwords and tokens.
impl fmt::Debug for Config {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let flags = self.flags.iter().map(|(name, value)| format!("--{name}={value}"));
        formatter
            .debug_struct("Config")
            .field("dir", &self.dir)
            .field("has_free_port", &self.has_free_port)
            .field("flags", &retcd_config::without_secrets(flags))
            .finish_non_exhaustive()
    }
}
