//! The file of `auth apply`: users and roles as they should be. All of it is checked, and all passwords are read, before the first
//! change.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use retcd_api::authpb::Permission;
use retcd_command_line::Failure;
use serde::Deserialize;

use super::ROOT;
use crate::commands::role::{permission_type, range_of};

/// bcrypt looks at no more.
const PASSWORD_BYTES_MAX: usize = 72;

pub(super) struct Plan {
    /// `None` leaves authentication as it is.
    pub(super) is_enabled: Option<bool>,
    pub(super) roles: Vec<Role>,
    pub(super) users: Vec<User>,
}

pub(super) struct Role {
    pub(super) name: String,
    pub(super) permissions: Vec<Permission>,
}

pub(super) struct User {
    pub(super) name: String,
    pub(super) password: Option<String>,
    pub(super) roles: Vec<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PlanFile {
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

impl Plan {
    pub(super) fn read(path: &Path) -> Result<Self, Failure> {
        let text = read_text(path)?;
        let plan = Self::parse(&text, path.parent().unwrap_or(path));
        plan.map_err(|failure| failure.in_words(|reason| format!("{}: {reason}", path.display())))
    }

    /// The paths of passwords count from `dir`.
    fn parse(text: &str, dir: &Path) -> Result<Self, Failure> {
        let file: PlanFile =
            serde_json::from_str(text).map_err(|error| Failure::bad_args(error.to_string()))?;
        check_names("role", file.roles.iter().map(|role| &role.name))?;
        check_names("user", file.users.iter().map(|user| &user.name))?;
        let roles = file.roles.into_iter().map(RoleEntry::check).collect::<Result<_, _>>()?;
        let users = file.users.into_iter().map(|user| user.check(dir)).collect::<Result<_, _>>()?;
        Ok(Plan { is_enabled: file.enabled, roles, users })
    }
}

fn check_names<'a>(kind: &str, names: impl Iterator<Item = &'a String>) -> Result<(), Failure> {
    let mut seen = BTreeSet::new();
    for name in names {
        if name.is_empty() {
            return Err(Failure::bad_args(format!("a {kind} has an empty name")));
        }
        if !seen.insert(name) {
            return Err(Failure::bad_args(format!("the {kind} {name:?} is listed twice")));
        }
    }
    Ok(())
}

impl RoleEntry {
    fn check(self) -> Result<Role, Failure> {
        let RoleEntry { name, permissions } = self;
        let in_role = |reason: &str| format!("role {name:?}: {reason}");
        let permissions: Result<Vec<_>, _> =
            permissions.into_iter().map(PermissionEntry::check).collect();
        let permissions = permissions.map_err(|failure| failure.in_words(in_role))?;
        // A role has one permission for each range.
        let ranges: BTreeSet<_> =
            permissions.iter().map(|one| (&one.key, &one.range_end)).collect();
        if ranges.len() < permissions.len() {
            return Err(Failure::bad_args(in_role(
                "two permissions have the same keys; use readwrite",
            )));
        }
        Ok(Role { name, permissions })
    }
}

impl PermissionEntry {
    fn check(self) -> Result<Permission, Failure> {
        let perm_type = permission_type(&self.r#type)?.into();
        let ends = [self.range_end.is_some(), self.prefix, self.from_key];
        if ends.into_iter().filter(|is_given| *is_given).count() > 1 {
            return Err(Failure::bad_args("rangeEnd, prefix and fromKey exclude each other"));
        }
        if self.range_end.as_ref().is_some_and(|end| self.key.is_empty() || *end <= self.key) {
            return Err(Failure::bad_args("rangeEnd needs a key that sorts before it"));
        }
        let keys = [self.key].into_iter().chain(self.range_end).map(String::into_bytes);
        let (key, range_end) = range_of(&keys.collect::<Vec<_>>(), self.prefix, self.from_key)?;
        Ok(Permission { perm_type, key, range_end })
    }
}

impl UserEntry {
    fn check(self, dir: &Path) -> Result<User, Failure> {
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

/// The only line of the file.
fn read_password(path: &Path) -> Result<String, Failure> {
    let text = read_text(path)?;
    let line = crate::session::password_in_file(&text);
    if line.contains(['\r', '\n']) {
        return Err(Failure::bad_args(format!(
            "{}: a password file has only one line",
            path.display()
        )));
    }
    if line.is_empty() || line.len() > PASSWORD_BYTES_MAX {
        let path = path.display();
        return Err(Failure::bad_args(format!(
            "{path}: a password has 1 to {PASSWORD_BYTES_MAX} bytes"
        )));
    }
    Ok(line.to_owned())
}

fn read_text(path: &Path) -> Result<String, Failure> {
    let refusal =
        |reason: &dyn std::fmt::Display| Failure::bad_args(format!("{}: {reason}", path.display()));
    let bytes = std::fs::read(path).map_err(|error| refusal(&error))?;
    let text = String::from_utf8(bytes).ok().filter(|text| !text.contains('\0'));
    let text = text.ok_or_else(|| refusal(&"the file must be saved as UTF-8"))?;
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}
