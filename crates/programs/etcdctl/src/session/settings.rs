//! The values of the global flags: from the command line, then the environment, then the context.

use retcd_command_line::{Exit, Failure, Flag, Flags, Invocation};
use retcd_go_format::stray;
use retcd_health::Shell;

use super::context::Context;
use super::flags::{GLOBAL_FLAGS, PREFIX, Purpose, purpose, variable};
use crate::log;
use crate::print::{Format, Printer, without_controls};

pub(super) struct Settings {
    pub(super) flags: Flags,
    /// The part of `flags` that is from the command line.
    pub(super) given: Flags,
    /// The flags whose variables may be set, and are not used.
    unused_variables: &'static [Purpose],
}

impl Settings {
    pub(super) fn read(invocation: &Invocation) -> Result<Self, Failure> {
        let (given, mut flags) = (invocation.flags.clone(), with_environment(invocation)?);
        if !flags.is_changed("context") {
            return Ok(Settings { flags, given, unused_variables: &[] });
        }
        let context = Context::load(flags.text("context"))?;
        // A leftover variable would silently mix the settings of two clusters.
        let is_from_variable = |it: &&Flag| flags.is_changed(it.name) && !given.is_changed(it.name);
        let is_refused = |flag: &&Flag| match purpose(flag) {
            Purpose::Connection => true,
            Purpose::Credential => {
                let replaced = login_of(flag.name);
                !context.value(replaced).is_empty()
                    && !given.is_changed(replaced)
                    && !given.is_changed("user")
            }
            Purpose::Limit | Purpose::Output | Purpose::Context => false,
        };
        let mixed: Vec<_> =
            GLOBAL_FLAGS.iter().filter(is_from_variable).filter(is_refused).map(variable).collect();
        if !mixed.is_empty() {
            return Err(Failure::bad_args(format!(
                "context {:?} cannot be combined with connection variables: unset {}",
                flags.text("context"),
                mixed.join(" ")
            )));
        }
        context.complete(&mut flags)?;
        Ok(Settings { flags, given, unused_variables: &[Purpose::Connection] })
    }

    /// Leaves out the invocation's connection flags and credentials, which are for another cluster.
    pub(super) fn of_context(invocation: &Invocation, name: &str) -> Result<Self, Failure> {
        let unused_variables = &[Purpose::Connection, Purpose::Credential];
        let mut given = invocation.flags.clone();
        of_purposes(unused_variables).for_each(|flag| given.reset(flag.name));
        for flag in of_purposes(&[Purpose::Context]) {
            given.set(flag, name).map_err(Failure::bad_args)?;
        }
        let mut flags = with_variables_of(&given, &[Purpose::Limit, Purpose::Output]);
        Context::load(name)?.complete(&mut flags)?;
        Ok(Settings { flags, given, unused_variables })
    }

    /// How a printed command gets these settings. `user` is the name that logs in.
    pub(super) fn shell(&self, user: Option<&str>) -> Shell {
        const REPEATED: [&str; 7] = [
            "context",
            "cacert",
            "cert",
            "key",
            "insecure-transport",
            "insecure-skip-tls-verify",
            "dial-timeout",
        ];
        let (given, all) = (&self.given, &self.flags);
        let repeated = REPEATED.into_iter().filter(|name| given.is_changed(name));
        let mut flags: Vec<_> = repeated.map(|name| (name, given.text(name).to_owned())).collect();
        let mut secret_flag = given.is_changed("auth-jwt-token").then_some("auth-jwt-token");
        if let Some(name) = user {
            flags.extend(given.is_changed("user").then(|| ("user", name.to_owned())));
            let source = match all.text("password-command") {
                _ if all.text("user") != name => "user",
                "" => "password",
                _ => "password-command",
            };
            secret_flag =
                (given.is_changed(source) || all.text(source).is_empty()).then_some("password");
        }
        // The variable for a secret that was given as a flag is refused beside a context's login.
        let overrides = ["password", "password-command", "auth-jwt-token"];
        if all.is_changed("context") && overrides.iter().any(|name| given.is_changed(name)) {
            flags.extend(secret_flag.map(|flag| (login_of(flag), String::new())));
        }
        let mut shell = Shell { flags, secret_flag, ..Shell::default() };
        for flag in GLOBAL_FLAGS.iter().filter(|flag| std::env::var_os(variable(flag)).is_some()) {
            if self.unused_variables.contains(&purpose(flag)) && secret_flag != Some(flag.name) {
                shell.removed.push(flag.name);
            } else {
                shell.variables.push(flag.name);
            }
        }
        shell
    }

    /// The output of `--debug`.
    pub(super) fn print(&self) {
        let mut declared: Vec<&Flag> = GLOBAL_FLAGS.iter().collect();
        declared.sort_by_key(|flag| flag.name);
        for flag in declared {
            let value = without_controls(&flag.shown(self.flags.text(flag.name)));
            let (open, close) = if flag.name == "endpoints" { ("[", "]") } else { ("", "") };
            eprintln!("{}={open}{value}{close}", variable(flag));
        }
    }
}

/// The printer of a command that needs no cluster.
pub(crate) fn printer_of(invocation: &Invocation) -> Result<Printer, Failure> {
    printer(&with_variables_of(&invocation.flags, &[Purpose::Output]))
}

pub(super) fn printer(flags: &Flags) -> Result<Printer, Failure> {
    Ok(Printer { format: Format::from_name(flags.text("write-out"))?, hex: flags.bool("hex") })
}

/// The flag of a context whose place a password or a token would take.
fn login_of(credential: &str) -> &'static str {
    if credential == "password" { "password-command" } else { "user" }
}

fn of_purposes(purposes: &[Purpose]) -> impl Iterator<Item = &'static Flag> {
    GLOBAL_FLAGS.iter().filter(|flag| purposes.contains(&purpose(flag)))
}

/// Adds the environment to the flags. Giving a flag both ways is an error.
fn with_environment(invocation: &Invocation) -> Result<Flags, Failure> {
    let mut flags = invocation.flags.clone();
    let declared: Vec<&'static Flag> = invocation.inherited_flags().collect();
    for (name, value) in std::env::vars_os() {
        let (name, value) = (name.to_string_lossy(), value.to_string_lossy());
        if !name.starts_with(PREFIX) {
            continue;
        }
        match declared.iter().find(|flag| variable(flag) == name) {
            // etcd has no contexts, so its rule need not prevent a switch for one command.
            Some(flag) if flag.name == "context" && invocation.flags.is_changed(flag.name) => {}
            Some(flag) if invocation.flags.is_changed(flag.name) => {
                log::shadowed_environment(&name);
                return Err(Failure::silent(Exit::Error));
            }
            Some(flag) => set_from_variable(&mut flags, flag, &value),
            None if invocation.command().name == "watch" && name.starts_with("ETCDCTL_WATCH_") => {}
            None => log::unknown_environment(&shown_unknown(&name, &value)),
        }
    }
    Ok(flags)
}

/// Adds the variables of some flags, unless these are given.
fn with_variables_of(given: &Flags, purposes: &[Purpose]) -> Flags {
    let mut flags = given.clone();
    for flag in of_purposes(purposes).filter(|flag| !given.is_changed(flag.name)) {
        set_from_variable(&mut flags, flag, &std::env::var(variable(flag)).unwrap_or_default());
    }
    flags
}

fn set_from_variable(flags: &mut Flags, flag: &'static Flag, value: &str) {
    if !value.is_empty()
        && let Err(error) = flags.set(flag, value)
    {
        log::bad_environment(&variable(flag), &error);
    }
}

/// A variable that shares a word with a secret flag, such as `ETCDCTL_TOKEN`, may be meant as that.
fn shown_unknown(name: &str, value: &str) -> String {
    let secret_flags = GLOBAL_FLAGS.iter().filter(|flag| flag.has_secret());
    let mut words = secret_flags.flat_map(|flag| flag.name.split('-'));
    if words.any(|word| name.to_lowercase().contains(word)) {
        return format!("{name}={}", stray::HIDDEN);
    }
    stray::shown(&[""; 0], &format!("{name}={value}"))
}
