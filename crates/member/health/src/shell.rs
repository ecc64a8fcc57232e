//! Command lines that run in the shell in which the cluster was examined.

/// How etcdctl got its connection settings. It refuses a flag whose variable is set too.
#[derive(Debug, Clone, Default)]
pub struct Shell {
    /// The flags that every command repeats, with their values. They have no secrets.
    pub flags: Vec<(&'static str, String)>,
    /// The flags whose variables are set.
    pub variables: Vec<&'static str>,
    /// The flags whose variables are set, and are removed for every command. They are not among
    /// `variables`.
    pub removed: Vec<&'static str>,
    /// The flag of a password or token that is not in a variable. The plan reads it into `$secret`.
    pub secret_flag: Option<&'static str>,
}

impl Shell {
    /// `options` are global flags. They replace those of the examination.
    pub fn etcdctl(&self, options: &[(&str, &str)], words: &[&str]) -> String {
        let inherited = self.flags.iter().map(|(flag, value)| (*flag, value.as_str()));
        let is_no_option = |(flag, _): &(&str, &str)| options.iter().all(|(own, _)| own != flag);
        // These variables would select other endpoints, or change the output that a step reads.
        let unset = [("discovery-srv", ""), ("write-out", "")].into_iter();
        let unset = unset.filter(|(flag, _)| self.variables.contains(flag));
        let (mut prefix, mut command) = (Vec::new(), vec!["etcdctl".to_owned()]);
        for (flag, value) in
            options.iter().copied().chain(inherited.chain(unset).filter(is_no_option))
        {
            if self.variables.contains(&flag) {
                prefix.push(format!("{}={}", variable(flag), quote(value)));
            } else {
                let separator = if ["true", "false"].contains(&value) { '=' } else { ' ' };
                command.push(format!("--{flag}{separator}{}", quote(value)));
            }
        }
        prefix.extend(self.secret_flag.map(|flag| format!("{}=\"$secret\"", variable(flag))));
        if !self.removed.is_empty() {
            prefix.push("env".to_owned());
            prefix.extend(self.removed.iter().map(|flag| format!("-u {}", variable(flag))));
        }
        [prefix, command, vec![line(words)]].concat().join(" ")
    }
}

fn variable(flag: &str) -> String {
    format!("ETCDCTL_{}", flag.to_uppercase().replace('-', "_"))
}

/// Control characters are replaced, because no quoting makes them safe to paste into a terminal.
pub(crate) fn quote(word: &str) -> String {
    let word = word.replace(char::is_control, "_");
    shlex::try_quote(&word).expect("NUL has been replaced").into_owned()
}

pub(crate) fn line(words: &[&str]) -> String {
    words.iter().map(|word| quote(word)).collect::<Vec<_>>().join(" ")
}

pub(crate) fn read_log() -> String {
    "journalctl -u etcd -n 200 --no-pager".to_owned()
}

pub(crate) fn until(command: &str) -> String {
    format!("until {command}; do sleep 1; done")
}
