//! The file of `etcdctl auth apply` and `etcd --auth-file`: users and roles as they should be. All of it is checked, and all passwords
//! are read, before the first change.

mod plan;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use retcd_api::authpb::{Permission, permission};
use serde::Deserialize;

pub use self::plan::{GrantRule, Step, describe};
use crate::password_hasher::PASSWORD_BYTES_MAX;

const ROOT: &str = "root";
/// As a key, the first one. As the end of a range, no end.
const ZERO: &[u8] = b"\0";

/// Why a file cannot be read or is not valid. The text has no password.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct AuthFileError(String);

impl AuthFileError {
    fn new(reason: impl Into<String>) -> Self {
        AuthFileError(reason.into())
    }
}

/// The checked content of a file, with the passwords.
pub struct AuthFile {
    /// `None` leaves authentication as it is.
    pub is_enabled: Option<bool>,
    pub roles: Vec<Role>,
    pub users: Vec<User>,
}

pub struct Role {
    pub name: String,
    pub permissions: Vec<Permission>,
}

pub struct User {
    pub name: String,
    pub password: Option<String>,
    pub roles: Vec<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Entries {
    enabled: Option<bool>,
    #[serde(default)]
    roles: Vec<RoleEntry>,
    #[serde(default)]
    users: Vec<UserEntry>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RoleEntry {
    name: String,
    #[serde(default)]
    permissions: Vec<PermissionEntry>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct PermissionEntry {
    r#type: String,
    key: String,
    range_end: Option<String>,
    #[serde(default)]
    prefix: bool,
    #[serde(default)]
    from_key: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct UserEntry {
    name: String,
    password_file: Option<PathBuf>,
    #[serde(default)]
    roles: Vec<String>,
}

impl AuthFile {
    /// # Errors
    /// The file or one of its password files cannot be read, or is not valid.
    pub fn read(path: &Path) -> Result<Self, AuthFileError> {
        let bytes = std::fs::read(path).map_err(|error| in_file(path, error))?;
        let text = retcd_text::decode(&bytes).map_err(|error| in_file(path, error))?;
        Self::parse(&text, path.parent().unwrap_or(path)).map_err(|error| in_file(path, error))
    }

    /// A user with a role that is neither root, nor in the file, nor among `existing`, and that role.
    pub fn missing_role(&self, existing: &[String]) -> Option<(&str, &str)> {
        let is_known = |name: &String| {
            name == ROOT || existing.contains(name) || self.roles.iter().any(|it| it.name == *name)
        };
        self.users.iter().find_map(|user| {
            let role = user.roles.iter().find(|name| !is_known(name))?;
            Some((user.name.as_str(), role.as_str()))
        })
    }

    /// The paths of passwords count from `dir`.
    fn parse(text: &str, dir: &Path) -> Result<Self, AuthFileError> {
        let file: Entries =
            serde_json::from_str(text).map_err(|error| AuthFileError::new(error.to_string()))?;
        check_names("role", file.roles.iter().map(|role| &role.name))?;
        check_names("user", file.users.iter().map(|user| &user.name))?;
        let roles = file.roles.into_iter().map(RoleEntry::check).collect::<Result<_, _>>()?;
        let users = file.users.into_iter().map(|user| user.check(dir)).collect::<Result<_, _>>()?;
        Ok(AuthFile { is_enabled: file.enabled, roles, users })
    }
}

fn check_names<'a>(
    kind: &str,
    names: impl Iterator<Item = &'a String>,
) -> Result<(), AuthFileError> {
    let mut seen = BTreeSet::new();
    for name in names {
        if name.is_empty() {
            return Err(AuthFileError::new(format!("a {kind} has an empty name")));
        }
        if !seen.insert(name) {
            return Err(AuthFileError::new(format!("the {kind} {name:?} is listed twice")));
        }
    }
    Ok(())
}

impl RoleEntry {
    fn check(self) -> Result<Role, AuthFileError> {
        let RoleEntry { name, permissions } = self;
        let in_role = |reason: &str| format!("role {name:?}: {reason}");
        let permissions: Result<Vec<_>, _> =
            permissions.into_iter().map(PermissionEntry::check).collect();
        let permissions = permissions.map_err(|error| AuthFileError::new(in_role(&error.0)))?;
        // A role has one permission for each range.
        let ranges: BTreeSet<_> =
            permissions.iter().map(|one| (&one.key, &one.range_end)).collect();
        if ranges.len() < permissions.len() {
            return Err(AuthFileError::new(in_role(
                "two permissions have the same keys; use readwrite",
            )));
        }
        Ok(Role { name, permissions })
    }
}

impl PermissionEntry {
    fn check(self) -> Result<Permission, AuthFileError> {
        let perm_type =
            permission::Type::from_str_name(&self.r#type.to_uppercase()).ok_or_else(|| {
                AuthFileError::new(format!("invalid permission type: {}", self.r#type))
            })?;
        let ends = [self.range_end.is_some(), self.prefix, self.from_key];
        if ends.into_iter().filter(|is_given| *is_given).count() > 1 {
            return Err(AuthFileError::new("rangeEnd, prefix and fromKey exclude each other"));
        }
        if self.range_end.as_ref().is_some_and(|end| self.key.is_empty() || *end <= self.key) {
            return Err(AuthFileError::new("rangeEnd needs a key that sorts before it"));
        }
        let range_end = match self.range_end {
            Some(end) => end.into_bytes(),
            None if self.prefix => {
                retcd_api::prefix_end(self.key.as_bytes()).unwrap_or_else(|| ZERO.to_vec())
            }
            None if self.from_key => ZERO.to_vec(),
            None => Vec::new(),
        };
        let key = if self.key.is_empty() { ZERO.into() } else { self.key.into() };
        Ok(Permission { perm_type: perm_type.into(), key, range_end: range_end.into() })
    }
}

impl UserEntry {
    fn check(self, dir: &Path) -> Result<User, AuthFileError> {
        let UserEntry { name, password_file, mut roles } = self;
        // It cannot be without it.
        if name == ROOT {
            roles.push(ROOT.to_owned());
        }
        roles.sort();
        roles.dedup();
        let password = password_file.map(|path| read_password(&dir.join(path))).transpose()?;
        Ok(User { name, password, roles })
    }
}

/// The text of a password file, without trailing line breaks.
pub fn password_in_file(bytes: &[u8]) -> Result<String, retcd_text::Error> {
    Ok(retcd_text::decode(bytes)?.trim_end_matches(['\r', '\n']).to_owned())
}

/// The only line of the file.
fn read_password(path: &Path) -> Result<String, AuthFileError> {
    let bytes = std::fs::read(path).map_err(|error| in_file(path, error))?;
    let line = password_in_file(&bytes).map_err(|error| in_file(path, error))?;
    if line.contains(['\r', '\n']) {
        return Err(in_file(path, "a password file has only one line"));
    }
    if line.is_empty() || line.len() > PASSWORD_BYTES_MAX {
        return Err(in_file(path, format!("a password has 1 to {PASSWORD_BYTES_MAX} bytes")));
    }
    Ok(line)
}

fn in_file(path: &Path, reason: impl std::fmt::Display) -> AuthFileError {
    AuthFileError(format!("{}: {reason}", path.display()))
}
