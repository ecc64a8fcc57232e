//! Stray arguments in error messages. Go's flag parsers echo them, but they may be passwords:
//! `--user root secret`, `--password= secret`, `"--password secret"`, `-psecret`.

/// Replaces what may be a password.
pub const HIDDEN: &str = "(hidden)";

/// Parts of the names of flags and variables that take credentials, also of mistyped ones.
const CREDENTIALS: [&str; 9] =
    ["password", "passwd", "pass", "pasw", "pwd", "user", "join-token", "jwt-token", "key-command"];
/// The first words of long flags that, with one dash, look like `-p` or `-u` with a value.
const FLAG_WORDS: [&str; 10] =
    ["peer", "physical", "pre", "prefix", "prev", "print", "progress", "proxy", "unsafe", "user"];

/// A rejected argument as a message may show it. `before` are the arguments before it.
pub fn shown(before: &[impl AsRef<[u8]>], argument: &str) -> String {
    let follows_credential =
        || before.iter().any(|word| names_credential(&String::from_utf8_lossy(word.as_ref())));
    let is_hidden = if argument.starts_with('-') {
        let name = argument.split('=').next().unwrap_or_default();
        let is_flag = name.len() == 2 || name.starts_with("--") && name.chars().all(is_in_name);
        !is_flag && lacks_password(before) || ends_with_empty_credential(before)
    } else {
        !["true", "false"].contains(&argument) && follows_credential()
    };
    match if is_hidden { Some(0) } else { password_start(argument) } {
        Some(start) if start < argument.len() => format!("{}{HIDDEN}", &argument[..start]),
        _ => argument.to_owned(),
    }
}

/// An invalid value as a message may show it. A flag that lacks its value takes the next flag.
pub fn shown_value(value: &str) -> String {
    if value.starts_with('-') { shown(&[""; 0], value) } else { value.to_owned() }
}

/// Whether the arguments end where a password is missing, as `--user root` and `--password=` do.
pub fn lacks_password(arguments: &[impl AsRef<[u8]>]) -> bool {
    ends_with_empty_credential(arguments)
        || last_flag(arguments)
            .is_some_and(|(flag, it)| flag.ends_with("user") && !it.contains(':'))
}

fn ends_with_empty_credential(arguments: &[impl AsRef<[u8]>]) -> bool {
    last_flag(arguments).is_some_and(|(flag, value)| {
        names_credential(&flag) && (["", "="].contains(&&*value) || value.ends_with(':'))
    })
}

/// The flag and value with which the arguments end.
fn last_flag(arguments: &[impl AsRef<[u8]>]) -> Option<(String, String)> {
    let mut words = arguments.iter().rev().map(|it| String::from_utf8_lossy(it.as_ref()));
    let last = words.next()?;
    if last.starts_with('-') {
        return last.split_once('=').map(|(flag, value)| (flag.to_owned(), value.to_owned()));
    }
    let flag = words.next().filter(|flag| flag.starts_with('-') && !flag.contains('='))?;
    Some((flag.into_owned(), last.into_owned()))
}

fn names_credential(argument: &str) -> bool {
    let name = argument.split('=').next().unwrap_or_default();
    ["-p", "-u", "--token"].contains(&name)
        || name.starts_with('-') && credential_end(name).is_some()
}

/// The position after the name of a credential in `text`.
fn credential_end(text: &str) -> Option<usize> {
    let text = text.to_ascii_lowercase().replace('_', "-");
    CREDENTIALS.iter().find_map(|name| Some(text.find(name)? + name.len()))
}

fn is_in_name(c: char) -> bool {
    c.is_ascii_lowercase() || c == '-'
}

/// Where a password may start within one argument.
fn password_start(argument: &str) -> Option<usize> {
    let name = argument.split(['=', ':', ' ', '\t', '\n']).next().unwrap_or_default();
    let value = argument.get(name.len() + 1..).unwrap_or_default();
    if ["-p", "-P", "-u"].iter().any(|short| name.starts_with(short))
        && !name.split('-').nth(1).is_some_and(|word| FLAG_WORDS.contains(&word))
        && name != "-password"
    {
        return Some(2);
    }
    // `--passwordsecret`, but neither `--passwords` nor `--password-file`.
    let glued = ["-password", "-join-token", "-jwt-token"]
        .iter()
        .find_map(|flag| Some(name.find(flag)? + flag.len()))
        .filter(|end| name.len() > end + 1 && !name[*end..].starts_with('-'));
    let is_login = argument[name.len()..].starts_with(':')
        && !value.starts_with("//")
        && !(value.parse::<u16>().is_ok() && (name.contains('.') || name == "localhost"));
    let has_password = is_login || value.contains('@') || credential_end(argument).is_some();
    glued.or_else(|| has_password.then_some(name.len() + 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The last of the arguments, which `|` separates.
    fn last_shown(line: &str) -> String {
        let words: Vec<&str> = line.split('|').collect();
        let (last, before) = words.split_last().unwrap();
        shown(before, last)
    }

    #[test]
    fn no_mistake_shows_a_password() {
        let mut starts =
            ["-p", "-uroot:", "root:", "--password", "http://root:a@", "ETCD_JOIN_TOKEN="]
                .map(str::to_owned)
                .to_vec();
        for flag in ["password", "pasword", "dest-password", "join-token", "auth-jwt-token"] {
            for dashes in ["-", "--", "---"] {
                starts
                    .extend(["=", "=|", "|=|", " ", ":"].map(|gap| format!("{dashes}{flag}{gap}")));
            }
        }
        starts.extend(["--user|root|", "--user=root|", "--shadow-user|root:|"].map(str::to_owned));
        for start in &starts {
            for password in ["xyz", "Xyz1", "xyz=xyz", "xyz:xyz", "é xyz", "-xyz", "--Xyz"] {
                let is_flag_name = start == "--password" && password.starts_with('-');
                let line = format!("{start}{password}");
                assert!(is_flag_name || !last_shown(&line).contains("yz"), "{line}");
            }
        }
    }

    #[test]
    fn other_arguments_are_shown() {
        for line in [
            "lese",
            "users",
            "-xy",
            "-p",
            "-prefix",
            "--password-file",
            "--user|root|--prefx",
            "--join-token=a|--pre-vote|false",
            "--initial-cluster-token|a|b",
            "b=http://b:2380",
            "10.0.0.1:2379",
        ] {
            assert_eq!(last_shown(line), line.rsplit('|').next().unwrap());
        }
    }
}
