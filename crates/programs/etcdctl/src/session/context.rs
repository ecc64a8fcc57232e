//! A context: global flags that are saved under a name, as a JSON object with the flags' names.

use retcd_command_line::{Exit, Failure, Flag, FlagType, Flags};
use serde_json::{Map, Value};

use super::context_files;
use super::flags::{FILES, GLOBAL_FLAGS, Purpose, purpose};
use crate::security::Security;

/// It names a cluster, and has no password or token. Its values are valid for their flags.
#[derive(Debug)]
pub(crate) struct Context {
    values: Vec<(&'static Flag, String)>,
}

impl Context {
    /// The context of a command line.
    pub(crate) fn of_flags(flags: &Flags) -> Result<Self, Failure> {
        let mut values = Vec::new();
        let given = GLOBAL_FLAGS.iter().filter(|flag| flags.is_changed(flag.name));
        for flag in given.filter(|flag| purpose(flag) != Purpose::Output) {
            let mut value = flags.text(flag.name).to_owned();
            if flag.kind == FlagType::List {
                value = flags.list(flag.name).join(",");
            } else if FILES.contains(&flag.name) && !value.is_empty() {
                let path = std::path::absolute(&value).map_err(|error| Failure::error(&error))?;
                value = path.to_string_lossy().into_owned();
            }
            values.push((flag, value));
        }
        let context = Self::checked(values).map_err(Failure::bad_args)?;
        Security::read(flags)?.tls(&[])?;
        Ok(context)
    }

    /// Paths in the file are relative to its directory.
    pub(crate) fn load(name: &str) -> Result<Self, Failure> {
        let (path, content) = context_files::read(name)?;
        let mut context = Self::parse(&content)
            .map_err(|error| Failure::new(Exit::Error, format!("{}: {error}", path.display())))?;
        for (_, file) in context.values.iter_mut().filter(|(flag, _)| FILES.contains(&flag.name)) {
            *file = path.parent().unwrap_or(&path).join(&*file).to_string_lossy().into_owned();
        }
        Ok(context)
    }

    pub(crate) fn save(&self, name: &str) -> Result<(), Failure> {
        context_files::create(name, &format!("{:#}\n", to_json(self.values.iter().cloned())))
    }

    /// The flags and their values, without secrets.
    pub(crate) fn shown(&self) -> impl Iterator<Item = (&'static Flag, String)> {
        self.values.iter().map(|(flag, value)| (*flag, flag.shown(value)))
    }

    pub(crate) fn shown_json(&self) -> Value {
        to_json(self.shown())
    }

    /// Empty for a flag that the context lacks.
    pub(crate) fn value(&self, name: &str) -> &str {
        self.values.iter().find(|(flag, _)| flag.name == name).map_or("", |(_, value)| value)
    }

    /// Adds the values that `flags` do not override.
    pub(super) fn complete(&self, flags: &mut Flags) -> Result<(), Failure> {
        let given = flags.clone();
        let is_other_user = given.is_changed("user") && given.text("user") != self.value("user");
        for (flag, value) in &self.values {
            let is_replaced = match flag.name {
                // Discovered members would take the place of the given endpoints.
                "discovery-srv" => given.is_changed("endpoints"),
                "password-command" => given.is_changed("password") || is_other_user,
                _ => false,
            };
            if !is_replaced && !given.is_changed(flag.name) {
                flags.set(flag, value).map_err(Failure::bad_args)?;
            }
        }
        Ok(())
    }

    fn parse(content: &[u8]) -> Result<Self, String> {
        let text = retcd_text::decode(content).map_err(|error| error.to_string())?;
        let json = serde_json::from_str(&text);
        let Value::Object(fields) = json.map_err(|error| format!("invalid JSON: {error}"))? else {
            return Err("the file must hold a JSON object".to_owned());
        };
        let mut values = Vec::new();
        for (name, value) in fields {
            let flag = GLOBAL_FLAGS.iter().find(|flag| flag.name == name);
            let flag = flag.ok_or_else(|| format!("{name:?} is not the name of a global flag"))?;
            let text = match &value {
                Value::String(text) => Some(text.clone()),
                Value::Bool(_) | Value::Number(_) => Some(value.to_string()),
                Value::Array(items) if flag.kind == FlagType::List => {
                    let items: Option<Vec<_>> = items.iter().map(Value::as_str).collect();
                    items.map(|items| items.join(","))
                }
                Value::Array(_) | Value::Object(_) | Value::Null => None,
            };
            values.push((
                flag,
                text.ok_or_else(|| format!("{name:?} has a value of the wrong type"))?,
            ));
        }
        Self::checked(values)
    }

    fn checked(mut values: Vec<(&'static Flag, String)>) -> Result<Self, String> {
        const NO_SECRETS: &str =
            "a context stores no password or token: use --user NAME and --password-command";
        values.retain(|(_, value)| !value.is_empty());
        values.sort_by_key(|(flag, _)| flag.name);
        let mut flags = retcd_command_line::parse(&GLOBAL_FLAGS, [])?.flags;
        for (flag, value) in &mut values {
            match purpose(flag) {
                Purpose::Connection | Purpose::Limit => flags.set(flag, value)?,
                Purpose::Credential => return Err(NO_SECRETS.to_owned()),
                Purpose::Output | Purpose::Context => {
                    return Err(format!("a context cannot store --{}", flag.name));
                }
            }
            flags.text(flag.name).clone_into(value);
        }
        let has_endpoints = flags.is_changed("endpoints") && !flags.list("endpoints").is_empty();
        if flags.text("user").contains(':') || super::has_login_in_url(&flags) {
            Err(NO_SECRETS.to_owned())
        } else if let Some((flag, _)) = values.iter().find(|(_, value)| value.starts_with("--")) {
            Err(format!("--{} lacks its value", flag.name))
        } else if flags.is_changed("password-command") && !flags.is_changed("user") {
            Err("--password-command needs --user".to_owned())
        } else if !has_endpoints && !flags.is_changed("discovery-srv") {
            // The context would silently mean the local member.
            Err("a context needs --endpoints or --discovery-srv".to_owned())
        } else {
            Ok(Context { values })
        }
    }
}

fn to_json(values: impl Iterator<Item = (&'static Flag, String)>) -> Value {
    let field = |(flag, value): (&Flag, String)| {
        let value = match flag.kind {
            FlagType::List => value.split(',').collect(),
            FlagType::Bool | FlagType::Int | FlagType::Uint => value.parse().unwrap_or_default(),
            FlagType::Text | FlagType::Duration => value.into(),
        };
        (flag.name.to_owned(), value)
    };
    values.map(field).collect::<Map<_, _>>().into()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn flags(line: &str) -> Flags {
        let words: Vec<Vec<u8>> = line.split_whitespace().map(Into::into).collect();
        retcd_command_line::parse(&GLOBAL_FLAGS, &words).unwrap().flags
    }

    #[test]
    fn flags_become_typed_json_and_back() {
        let line = "--endpoints=a,b --insecure-transport=0 --max-recv-bytes=0x10 --user=7 -wjson";
        let json = Context::of_flags(&flags(line)).unwrap().shown_json();
        let expected = json!({
            "endpoints": ["a", "b"], "insecure-transport": false, "max-recv-bytes": 16, "user": "7"
        });
        assert_eq!(json, expected);
        let saved_on_windows = format!("\u{feff}{json:#}\n\n").replace('\n', "\r\n");
        assert_eq!(Context::parse(saved_on_windows.as_bytes()).unwrap().shown_json(), expected);
    }

    #[test]
    fn errors_name_the_cause_and_no_secret() {
        let utf16 = |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>();
        let with = |field: &str| format!(r#"{{"endpoints": "a", {field}}}"#).into_bytes();
        for (content, cause) in [
            (utf16("\u{feff}{}"), "needs --endpoints"),
            (utf16("{}"), "UTF-16"),
            (with("\n"), "trailing comma at line 2"),
            (br#""s3cret""#.to_vec(), "a JSON object"),
            (br#"{"endpoints": []}"#.to_vec(), "needs --endpoints"),
            (with(r#""pasword": "s3cret""#), "\"pasword\" is not"),
            (with(r#""password": "s3cret""#), "no password"),
            (with(r#""auth-jwt-token": "s3cret""#), "no password"),
            (with(r#""user": "a:s3cret""#), "no password"),
            (with(r#""password-command": ["s3cret"]"#), "wrong type"),
            (with(r#""password-command": "s3cret""#), "needs --user"),
            (with(r#""context": "b""#), "cannot store --context"),
            (with(r#""dial-timeout": 5"#), "missing unit"),
        ] {
            let error = Context::parse(&content).unwrap_err();
            assert!(error.contains(cause) && !error.contains("s3cret"), "{cause}: {error}");
        }
    }

    #[test]
    fn a_flag_overrides_its_value_and_those_that_would_defeat_it() {
        let context = Context::of_flags(&flags("-d x --user=a --password-command=c")).unwrap();
        for (line, expected) in [
            ("", ["x", "a", "c"]),
            ("--endpoints=e --user=a", ["", "a", "c"]),
            ("-d y --user=b", ["y", "b", ""]),
            ("--password=p", ["x", "a", ""]),
        ] {
            let mut flags = flags(line);
            context.complete(&mut flags).unwrap();
            let values = ["discovery-srv", "user", "password-command"].map(|it| flags.text(it));
            assert_eq!(values, expected, "{line}");
        }
    }
}
