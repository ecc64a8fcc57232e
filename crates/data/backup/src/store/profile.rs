//! [`Profile`]: credentials in the files of the AWS command line.

use std::collections::BTreeMap;
use std::path::PathBuf;

use object_store::aws::AmazonS3ConfigKey;

use super::environment::Environment;

/// Variables by which a service gives credentials to its programs. They come before profiles.
const OTHER_SOURCES: [&str; 3] = [
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
];

/// The settings below a heading of the files.
#[derive(Debug, Default)]
pub(super) struct Profile(BTreeMap<String, String>);

impl Profile {
    /// The profile that `AWS_PROFILE` names, if it does.
    ///
    /// # Errors
    /// It is not there, or has no keys: it may name a role or a program, and those cannot be used.
    pub(super) fn find(environment: &Environment) -> Result<Option<Self>, String> {
        let Some(name) = environment.first(&["AWS_PROFILE", "AWS_DEFAULT_PROFILE"]) else {
            return Ok(None);
        };
        if environment.first(&OTHER_SOURCES).is_some() {
            return Ok(None);
        }
        let home = PathBuf::from(environment.first(&["HOME"]).unwrap_or("/"));
        let file = |variable, usual| {
            environment.first(&[variable]).map_or_else(|| home.join(usual), PathBuf::from)
        };
        let credentials = file("AWS_SHARED_CREDENTIALS_FILE", ".aws/credentials");
        let config = file("AWS_CONFIG_FILE", ".aws/config");
        let mut settings = BTreeMap::new();
        for (file, heading) in
            [(&config, format!("profile {name}")), (&credentials, name.to_owned())]
        {
            // Either of them may be missing.
            let text = std::fs::read_to_string(file).unwrap_or_default();
            let is_default = name == "default";
            settings
                .extend(section(&text, |found| found == heading || is_default && found == name));
        }
        let has_keys = ["aws_access_key_id", "aws_secret_access_key"]
            .iter()
            .all(|key| settings.contains_key(*key));
        if !has_keys {
            let file = credentials.display();
            return Err(format!(
                "there are no keys for AWS_PROFILE {name} in {file}: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, \
                 which `aws configure export-credentials --format env` prints"
            ));
        }
        Ok(Some(Profile(settings)))
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    pub(super) fn settings(&self) -> impl Iterator<Item = (AmazonS3ConfigKey, &str)> {
        let names = ["aws_access_key_id", "aws_secret_access_key", "aws_session_token", "region"];
        names.into_iter().filter_map(|name| Some((name.parse().ok()?, self.get(name)?)))
    }
}

/// The settings below a heading: `name = value`. Those that are indented belong to another setting.
pub(crate) fn section(text: &str, is_heading: impl Fn(&str) -> bool) -> BTreeMap<String, String> {
    let mut settings = BTreeMap::new();
    let mut is_inside = false;
    for line in text.lines() {
        let heading = line.trim().strip_prefix('[').and_then(|rest| rest.split_once(']'));
        if let Some((heading, _)) = heading {
            is_inside = is_heading(&heading.split_whitespace().collect::<Vec<_>>().join(" "));
        } else if is_inside
            && !line.starts_with(|first: char| first.is_whitespace() || "#;".contains(first))
            && let Some((name, value)) = line.split_once('=')
            && !value.trim().is_empty()
        {
            settings.insert(name.trim().to_ascii_lowercase(), value.trim().to_owned());
        }
    }
    settings
}
