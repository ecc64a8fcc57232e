//! Hides the values of [secret](crate::flags::Flag::is_secret) flags.

use retcd_go_format::stray::HIDDEN;

use crate::flags::FLAGS;

/// The value of a flag for the log.
pub(super) fn shown(flag: &str, value: &str) -> String {
    if is_secret_flag(flag) { HIDDEN } else { value }.to_owned()
}

/// The command line of this process, for the log and for pages.
pub fn shown_arguments() -> Vec<String> {
    without_secrets(std::env::args_os().map(|word| word.to_string_lossy().into_owned()))
}

fn is_secret_flag(name: &str) -> bool {
    FLAGS.iter().any(|flag| flag.is_secret && flag.name == name)
}

/// A command line as it may be shown.
pub fn without_secrets(arguments: impl IntoIterator<Item = String>) -> Vec<String> {
    let is_secret = |word: &str| word.starts_with('-') && is_secret_flag(word.trim_matches('-'));
    let mut follows_flag = false;
    let hide = |word: String| {
        if std::mem::replace(&mut follows_flag, is_secret(&word)) {
            return HIDDEN.to_owned();
        }
        match word.split_once('=') {
            Some((flag, _)) if is_secret(flag) => format!("{flag}={HIDDEN}"),
            _ => word,
        }
    };
    arguments.into_iter().map(hide).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_hidden_in_both_forms_of_a_flag() {
        let line = "etcd --join-token a --name join-token -discovery-password=b --join=c";
        assert_eq!(
            without_secrets(line.split(' ').map(str::to_owned)).join(" "),
            "etcd --join-token (hidden) --name join-token -discovery-password=(hidden) --join=c"
        );
    }
}
