//! The warning about stored users and roles that differ from `--auth-file`.
//!
//! The file is not applied while authentication is on. So a restore can bring back old passwords,
//! permissions and users.

use std::path::Path;

use retcd_api::error::RpcError;
use retcd_config::logging;
use retcd_startup::auth_file;
use retcd_state_machine::auth::ROOT;
use retcd_tokens::auth_file::AuthFile;

use crate::services::Services;

/// Keeps the log line readable. Further differences are only counted.
const LISTED_MAX: usize = 50;

/// Waits until this member is caught up, and logs the differences.
pub(super) async fn report(services: &Services, path: &Path) {
    let file = match auth_file::read(path, &services.config) {
        Ok(file) => file,
        Err(error) => {
            tracing::warn!(%error, "cannot compare the stored users with --auth-file");
            return;
        }
    };
    let found = loop {
        match differences(services, &file).await {
            Ok(found) => break found,
            Err(_) => tokio::time::sleep(services.config.election_timeout).await,
        }
    };
    if !found.is_empty() {
        tracing::warn!(
            path = %path.display(),
            count = found.len(),
            differences = %logging::strings(&found[..found.len().min(LISTED_MAX)]),
            "the stored users and roles differ from --auth-file, and stay in effect; run \
             `etcdctl auth apply` with the file and delete unwanted users and roles, or update \
             the file"
        );
    }
}

async fn differences(services: &Services, file: &AuthFile) -> Result<Vec<String>, RpcError> {
    services.node.reads.read_barrier().await?;
    let (mut users, mut roles) = (services.reader.users(), services.reader.roles());
    let mut found = Vec::new();
    for user in &file.users {
        let name = &user.name;
        let Some(stored) = users.remove(name) else {
            found.push(format!("user {name:?} is missing"));
            continue;
        };
        found.extend(user.differences(&stored.roles));
        let difference = match (user.password.clone(), stored.password.is_empty()) {
            (None, true) => None,
            (None, false) => Some("a password"),
            (Some(_), true) => Some("no password"),
            (Some(password), false) => {
                let is_same =
                    services.password_hasher.is_password(password, stored.password).await?;
                (!is_same).then_some("another password")
            }
        };
        found.extend(difference.map(|what| format!("user {name:?} has {what}")));
    }
    for role in &file.roles {
        match roles.remove(&role.name) {
            Some(stored) => found.extend(role.differences(&stored.key_permission)),
            None => found.push(format!("role {:?} is missing", role.name)),
        }
    }
    roles.remove(ROOT);
    found.extend(users.keys().map(|name| format!("user {name:?} is not in the file")));
    found.extend(roles.keys().map(|name| format!("role {name:?} is not in the file")));
    Ok(found)
}
